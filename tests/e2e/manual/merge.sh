create
write_keys 127.0.1.1 a
use_all_keys() { ask $1 eval 'return redis.call("exists", unpack(KEYS))' 40 key{1..40}; }

# A node that joins and leaves again splits the shard.
dynomite init cluster dc1/rack1=127.0.1.2
run_host 127.0.1.2
on 127.0.1.2
healthy 4
dynomite admin leave --wait
stop_node 127.0.1.2
on 127.0.1.1
dynomite admin check --wait | grep 'the log has 2 shards'
use_all_keys 127.0.2.1 | grep -E '^(ERR|CROSSSLOT)'

for host in 127.0.{1,2,3}.1; do
  on $host
#> docs/scaling.md, Merge shards, 1
done
for host in 127.0.{1,2,3}.1; do
  expect 40 use_all_keys $host
  has_keys $host a
done
