create
write_keys 127.0.1.1 a
OLD=127.0.3.1 NEW=127.0.3.2

# As on real hosts, the running nodes do not read the operator's directory.
mkdir operator
cp -r cluster operator
(cd operator; dynomite init cluster --replace $OLD=$NEW)
dynomite -c operator/cluster/$NEW/dynomite.yml -o new.log & new=$!
until grep 'this node still waits' new.log; do sleep 0.1; done
kill $new
while kill -0 $new; do sleep 0.1; done
cd operator
#> docs/membership.md, Undo a replacement, 1
cd ..

diff {.,operator}/cluster/cluster.json
diff {.,operator}/cluster/127.0.1.1/seeds
expect 'The cluster is healthy: 3 members, 0 problems, 0 warnings.' dynomite admin check --wait
has_keys $OLD a

# A later change of an option brings the new files to the old host.
stop_node $OLD
sed 's|/operator/|/|' operator/cluster/$OLD/dynomite.yml > cluster/$OLD/dynomite.yml
cp operator/cluster/$OLD/node.{crt,key} cluster/$OLD
run_node $OLD
healthy 3
has_keys $OLD a
