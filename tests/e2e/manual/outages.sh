# The procedures of docs/recovery.md that its own examples leave out.
create
stop_host() {
  stop_node $1
  redis-cli -h $1 shutdown save
}

# "A host is restored from a snapshot"
write_keys 127.0.3.1 old
stop_host 127.0.3.1
cp -a cluster/127.0.3.1 snapshot
run_host 127.0.3.1
healthy 3
write_keys 127.0.3.1 new
stop_host 127.0.3.1
rm -r cluster/127.0.3.1
mv snapshot cluster/127.0.3.1
rm -r cluster/127.0.3.1/log-*
run_host 127.0.3.1
healthy 3
until [ "$(redis-cli --raw -h 127.0.3.1 mget key{1..40} | uniq)" = new ]; do sleep 0.1; done
has_keys 127.0.3.1 new

# "Most racks are lost", and they return.
stop_host 127.0.2.1
stop_host 127.0.3.1
ask 127.0.1.1 get key1 | grep Quorum
dynomite admin consistency read=dc_one write=dc_one
has_keys 127.0.1.1 new
write_keys 127.0.1.1 alone
run_host 127.0.2.1
run_host 127.0.3.1
dynomite admin consistency read=dc_quorum write=dc_quorum
healthy 3
until [ "$(ask 127.0.3.1 mget key{1..40} | uniq)" = alone ]; do sleep 0.1; done
