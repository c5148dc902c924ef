# Both servers have an old value of every key, as after ejections. twemproxy then writes only to the owners.
for port in 6401 6402; do
  redis-server --port $port --save '' --daemonize yes --pidfile $port.pid
  until redis-cli -p $port -n 3 mset deleted old $(printf 'key%s old ' {1..40}); do sleep 0.1; done
done
cat > nutcracker.yml <<'END'
pool:
  listen: 127.0.0.1:22121
  hash: murmur
  redis: true
  redis_db: 3
  servers:
  - 127.0.0.1:6401:1
  - 127.0.0.1:6402:1
END
TWEMPROXY=redis://127.0.0.1:22121 SERVER=redis://127.0.0.1:6401/3

# While twemproxy is down, the commands delete nothing.
#> docs/migrating.md, From twemproxy, 1
expect 41 redis-cli --raw -u $SERVER dbsize

nutcracker -c nutcracker.yml -a 127.0.0.1 -s 22120 -o nutcracker.log &
until redis-cli -u $TWEMPROXY del deleted; do sleep 0.1; done
expect OK redis-cli -u $TWEMPROXY mset $(printf 'key%s new ' {1..40})
for SERVER in redis://127.0.0.1:{6401,6402}/3; do
#> docs/migrating.md, From twemproxy, 1
done

create
for port in 6401 6402; do
  env -u REDISCLI_AUTH dynomite import -c /etc/dynomite/dynomite.yml redis://127.0.0.1:$port/3 --into 0 > $port.log &
  imports+=" $!"
  until grep 'To switch over' $port.log; do sleep 0.1; done
done
has_keys 127.0.2.1 new
expect OK env -u REDISCLI_AUTH redis-cli -u $TWEMPROXY mset $(printf 'key%s last ' {1..40})
for import in $imports; do
#> docs/migrating.md, From a standalone Redis, 2
done
has_keys 127.0.2.1 last
expect 40 ask 127.0.2.1 dbsize
