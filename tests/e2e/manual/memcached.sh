HOST1=127.0.1.1 HOST2=127.0.2.1 HOST3=127.0.3.1
#> docs/memcached.md, Requirements, 1
for host in $HOST1 $HOST2 $HOST3; do
  memcached -u root -t 1 -l $host &
  run_node $host
done
expect 'The cluster is healthy: 3 members, 0 problems, 0 warnings.' \
  dynomite admin -c cluster/$HOST1/dynomite.yml check --wait
grep -x '  replication: log' cluster/$HOST1/dynomite.yml

# first_line HOST LINES...
first_line() { { printf '%s\r\n' "${@:2}" >&3; head -1 <&3 | tr -d '\r'; } 3<> /dev/tcp/$1/8102; }
expect STORED first_line $HOST1 'add lock 0 0 1' a
expect NOT_STORED first_line $HOST2 'add lock 0 0 1' b
# Plain replication would refuse `cas`.
token=$(first_line $HOST2 'gets lock' | cut -d ' ' -f 5)
expect STORED first_line $HOST3 "cas lock 0 0 1 $token" c
expect EXISTS first_line $HOST1 "cas lock 0 0 1 $token" d
