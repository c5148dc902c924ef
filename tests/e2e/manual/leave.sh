create
write_keys 127.0.1.1 a
HOST=127.0.1.2
dynomite init cluster dc1/rack1=$HOST
run_host $HOST
on $HOST
healthy 4
dynomite admin leave --wait
stop_node $HOST
on 127.0.1.1
[[ $(dynomite init cluster dc1/rack1=127.0.1.1) = *"$HOST is not a member now"* ]]
#> docs/membership.md, Remove a node by hand, 1
healthy 3
has_keys 127.0.1.1 a

run_node $HOST
until grep 'an operator has removed this node' cluster/$HOST/dynomite.log; do sleep 0.1; done
# `init` may ask any member.
until ls cluster/127.0.{1,2,3}.1/removals-*; do sleep 0.1; done
[[ $(dynomite init cluster dc1/rack4=127.0.4.1) = *"The cluster has removed $HOST."* ]]
expect 0 grep -c $HOST cluster/127.0.4.1/seeds
