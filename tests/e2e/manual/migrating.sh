# This script continues docs/first-cluster.md.
start $hosts
redis-server --port 6400 --requirepass $REDISCLI_AUTH --daemonize yes
#> docs/migrating.md, From a standalone Redis, 1
redis-cli -p 6400 set moved yes
#> docs/migrating.md, From a standalone Redis, 2
expect yes ask 127.0.2.1 get moved

printf 'sentinel monitor mymaster 127.0.0.1 6400 1\nsentinel auth-pass mymaster %s\n' $REDISCLI_AUTH > sentinel.conf
redis-server sentinel.conf --sentinel --port 26400 --requirepass $REDISCLI_AUTH --daemonize yes
until redis-cli -p 26400 ping; do sleep 1; done
primary=$(redis-cli -p 26400 --raw sentinel get-master-addr-by-name mymaster | paste -sd:)
dynomite import -c cluster/127.0.1.1/dynomite.yml redis://$primary > sentinel.log & import=$!
until grep 'To switch over' sentinel.log; do sleep 1; done
redis-cli -p 6400 set watched yes
#> docs/migrating.md, From a standalone Redis, 2
master=$(redis-cli -h 127.0.2.1 -p 26379 --raw sentinel get-master-addr-by-name mymaster | head -1)
expect yes ask $master get watched

stop $hosts; redis-cli -p 26400 shutdown; redis-cli -p 6400 shutdown
mkdir sharded; cd sharded; export REDISCLI_AUTH=old
for port in 7001 7002 7003; do
  redis-server --port $port --cluster-enabled yes --cluster-config-file $port.conf --requirepass old --daemonize yes
  until redis-cli -p $port ping; do sleep 1; done
done
redis-cli --cluster create 127.0.0.1:{7001,7002,7003} --cluster-yes
for key in a b c; do until redis-cli -c -p 7001 set $key 1 | grep OK; do sleep 1; done; done
#> docs/migrating.md, From Redis Cluster, 1
dynomite import -c cluster/127.0.1.1/dynomite.yml redis://127.0.0.1:7001 > import.log & import=$!
until grep 'To switch over' import.log; do sleep 1; done
redis-cli -c -p 7001 incr a
#> docs/migrating.md, From a standalone Redis, 2
for port in 7001 7002 7003; do redis-cli -p $port shutdown nosave; done
export REDISCLI_AUTH=$(cat cluster/password)
expect 2 ask 127.0.2.1 -c get a
expect 1 ask 127.0.2.1 -c get b
expect 1 ask 127.0.2.1 -c get c
stop 127.0.{1,2,3}.1; cd ..

mkdir kept; cd kept; export REDISCLI_AUTH=old
redis-server --bind 127.0.1.1 --requirepass old --daemonize yes
until redis-cli -h 127.0.1.1 set greeting hello; do sleep 1; done
#> docs/migrating.md, Keep a Redis as a datastore, 1
#> docs/migrating.md, Keep a Redis as a datastore, 2
#> docs/migrating.md, Keep a Redis as a datastore, 3

#> docs/migrating.md, To a standalone Redis, 1
#> docs/migrating.md, To a standalone Redis, 2
expect '"hello"' redis-cli -h 127.0.9.1 get greeting
expect '(integer) 0' redis-cli -h 127.0.9.1 -n 15 dbsize
