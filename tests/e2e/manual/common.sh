# The functions of all scripts. The shell has its own network, mounts and processes, and ends at the first failure.

# expect OUTPUT COMMAND...
expect() { diff <("${@:2}") - <<< "$1"; }

# ask HOST WORDS...: sends a request to a node.
ask() { redis-cli --raw -h $1 -p 8102 "${@:2}"; }

# on HOST: the following commands find the files of this host where the package has them.
on() {
  # `dynomite admin` would prefer conf/dynomite.yml.
  [ -d etc ] || { rm conf; mkdir etc; mount -n --bind etc /etc; }
  ln -sfn "$PWD/cluster/$1" etc/dynomite
}

run_node() { dynomite -c cluster/$1/dynomite.yml -o cluster/$1/dynomite.log & }

run_host() {
  redis-server --bind $1 --dir cluster/$1 --requirepass $(cat cluster/password) --daemonize yes --pidfile redis.pid
  run_node $1
}

stop_node() { dynomite admin -c cluster/$1/dynomite.yml drain --wait; }

# healthy MEMBERS
healthy() { [[ $(dynomite admin check --wait) = *"The cluster is healthy: $1 members, 0 problems"* ]]; }

# Starts three racks of one node.
create() {
  dynomite init cluster dc1/rack1=127.0.1.1 dc1/rack2=127.0.2.1 dc1/rack3=127.0.3.1
  export REDISCLI_AUTH=$(cat cluster/password)
  on 127.0.1.1
  for host in 127.0.{1,2,3}.1; do run_host $host; done
  healthy 3
}

# write_keys HOST VALUE, and has_keys HOST VALUE
write_keys() { expect OK ask $1 mset $(printf "key%s $2 " {1..40}); }
has_keys() { expect "$(printf "$2%.0s\n" {1..40})" ask $1 mget key{1..40}; }

