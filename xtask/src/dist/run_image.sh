# Runs the image with its own configuration in front of a Redis, in namespaces that are thrown away. Arguments: an empty
# directory, the archive, the text of the runtime's configuration.
set -eu
place=$1 archive=$2 container=$3
fail() { cat log >&2; echo "FAILED: $*" >&2; exit 1; }
buildah() { command buildah --root "$place/storage" --runroot "$place/run" --storage-driver vfs "$@"; }
# Unlike crun, runc also supports hosts that mount both versions of cgroups.
runc() { command runc --root "$place/runc" "$@"; }
# The name is also that of the container's cgroup, which the whole machine sees.
name=dynomite-$(cat /proc/sys/kernel/random/uuid)
inside() { runc exec "$name" /bin/sh -ec "$1"; }
umask 022
mount -t tmpfs tmpfs "$place"
cd "$place"
touch log
ip link set lo up

echo "== unpack the image"
unpacked=$(buildah from --quiet "oci-archive:$archive")
mkdir root
mount --bind "$(buildah mount "$unpacked")" root
for file in etc/apt etc/hostname etc/hosts etc/resolv.conf; do
    [ ! -s root/$file ] || fail "the image has /$file of the machine that built it"
done

echo "== run the image without a password"
printf %s "$container" > config.json
echo "127.0.0.1 localhost redis" > hosts
! timeout 30 runc --root "$place/runc" run "$name" > log 2>&1 || fail "the node has started"
grep -q "needs the environment variable DYNOMITE_PASSWORD" log || fail "the node does not ask for a password"

echo "== run the image"
export REDISCLI_AUTH=secret
printf %s "$container" | sed 's/"env": *\[/&"DYNOMITE_PASSWORD=secret",/' > config.json
redis-server --port 6379 --save '' --requirepass secret > /dev/null &
trap 'runc delete --force "$name"' EXIT
runc run "$name" > log 2>&1 & node=$!
for turn in $(seq 300); do
    [ "$(redis-cli -p 8102 set greeting hello 2> /dev/null)" = OK ] && break
    [ "$turn" != 300 ] && kill -0 $node || fail "the node does not serve"
    sleep 0.1
done
[ "$(redis-cli -p 8102 get greeting)" = hello ] || fail "the node does not return the value"
env -u REDISCLI_AUTH redis-cli -p 8102 get greeting | grep -q NOAUTH || fail "the node serves without the password"
[ "$(redis-cli -p 6379 get greeting)" = hello ] || fail "the datastore has nothing"
[ "$(inside 'cat /proc/1/comm')" = dynomite ] || fail "the node is not the first process"
[ "$(inside 'grep -Ec "^[UG]id:(\s+65532){4}$" /proc/1/status')" = 2 ] || fail "the node is not user and group 65532"
inside 'grep -Eq "^CapPrm:\s+0+$" /proc/1/status' || fail "the node has capabilities"
inside 'touch /tmp/file' 2>&1 | grep -q 'Read-only file system' || fail "the root is not read-only"
[ "$(inside 'touch /var/lib/dynomite/file; stat -c %u /var/lib/dynomite/file')" = 65532 ] || fail "the volume is not writable"
inside 'dynomite admin -c /etc/dynomite/dynomite.yml healthz' > /dev/null || fail "the node is not healthy"

echo "== stop the container"
runc kill "$name" TERM
wait $node || fail "the node ended with status $?"
