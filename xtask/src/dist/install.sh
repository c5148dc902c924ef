# Installs, starts, upgrades and purges the package in a copy of this system that is thrown away: nothing outside of the
# mount and network namespaces changes. Then it installs the tarball as docs/install.md says. Arguments: the package, the
# tarball, an empty directory, the directory of the tools.
set -eu
package=$1 tarball=$2 place=$3 tools=$4
say() { echo "== $*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }

mount -t tmpfs tmpfs "$place"
mkdir "$place/changed" "$place/work" "$place/system"
mount -t overlay overlay -o "lowerdir=/,upperdir=$place/changed,workdir=$place/work" "$place/system"
mount -t proc proc "$place/system/proc"
mount --bind /dev "$place/system/dev"
mount -t tmpfs tmpfs "$place/system/run"
# Redis may be among the tools, and the overlay shows no other file system than the root's.
mkdir -p "$tools" "$place/system$tools"
mount --bind -o ro "$tools" "$place/system$tools"
mkdir -p "$place/system/tmp/package"
cp "$package" "$place/system/tmp/package/first.deb"
cp "$tarball" "$place/system/tmp/package"
# The commands below the title, up to the end of their block. Nothing runs systemd here.
sed -n '/^## Other distributions/,/^## /p' docs/install.md | sed -n '/^```/,/^```/p' | grep -v -e '^```' -e '^systemctl' > "$place/system/tmp/package/steps"
# The same as a newer version.
dpkg-deb -R "$package" "$place/newer"
diff -r docs "$place/newer/usr/share/doc/dynomite/docs" || fail "the package lacks a part of the manual"
sed -i 's/^Version: .*/&+newer/' "$place/newer/DEBIAN/control"
dpkg-deb -Zgzip -z1 -b "$place/newer" "$place/system/tmp/package/second.deb" > /dev/null
ip link set lo up

cat > "$place/system/tmp/package/run" <<'INSIDE'
set -eu
fail() { echo "FAILED: $*" >&2; exit 1; }
cd /tmp/package
echo "== install"
dpkg -i first.deb
[ "$(stat -c %a:%U:%G /etc/dynomite/dynomite.yml)" = 640:root:dynomite ] || fail "rights of the configuration"
[ "$(stat -c %a:%U:%G /etc/dynomite)" = 750:root:dynomite ] || fail "rights of /etc/dynomite"
[ -L /etc/systemd/system/multi-user.target.wants/dynomite.service ] || fail "the service is not enabled"
man -w dynomite > /dev/null && man -w dynomite.yml > /dev/null || fail "no manual"
dpkg -V dynomite || fail "files differ from the package"

# Starts Redis and the node as the unit says, lets a client write, and ends both.
serve() {
    unit=$1
    # systemd would create it.
    install -d -o dynomite -g dynomite -m 750 "/var/lib/$(value StateDirectory)"
    cd "$(value WorkingDirectory)"
    as_user="setpriv --reuid $(value User) --regid $(value Group) --clear-groups --no-new-privs"
    redis-server --port 6379 --save '' > /dev/null & redis=$!
    $as_user $(value ExecStartPre) || fail "the configuration is refused"
    $as_user $(value ExecStart) 2> /tmp/package/log & node=$!
    for turn in $(seq 100); do
        [ "$(redis-cli -p 8102 set greeting hello 2> /dev/null)" = OK ] && break
        [ "$turn" = 100 ] && { cat /tmp/package/log; fail "the node does not serve"; }
        sleep 0.1
    done
    [ "$(redis-cli -p 6379 get greeting)" = hello ] || fail "the datastore has nothing"
    dynomite admin -c /etc/dynomite/dynomite.yml healthz > /dev/null || fail "it is not healthy"
    kill $node; wait $node || fail "it did not stop well: $?"
    kill $redis; wait $redis || true
    cd /tmp/package
}
value() { sed -n "s/^$1=//p" "$unit"; }

echo "== start, as the unit says"
unit=/lib/systemd/system/dynomite.service
systemd-analyze verify --man=no $unit || fail "the unit is invalid"
exposure=$(systemd-analyze security --offline=true --no-pager $unit | sed -n 's/.*service: \([0-9.]*\) .*/\1/p')
[ "$(echo "$exposure" | tr -d .)" -le 25 ] || fail "the unit's exposure is $exposure"
serve $unit

echo "== upgrade"
echo "# edited" >> /etc/dynomite/dynomite.yml
dpkg -i second.deb
tail -n 1 /etc/dynomite/dynomite.yml | grep -qx "# edited" || fail "the upgrade has overwritten the configuration"
[ "$(stat -c %a:%U:%G /etc/dynomite/dynomite.yml)" = 640:root:dynomite ] || fail "rights after the upgrade"
dynomite -V 2>&1 | grep -q dynomite || fail "no program after the upgrade"

echo "== remove and purge"
dpkg -r dynomite
[ -f /etc/dynomite/dynomite.yml ] || fail "the removal took the configuration"
dpkg -P dynomite
for left in /etc/dynomite /var/lib/dynomite /usr/bin/dynomite /usr/share/doc/dynomite /etc/systemd/system/multi-user.target.wants/dynomite.service; do
    [ ! -e $left ] || fail "$left is left"
done
! getent passwd dynomite > /dev/null || fail "the user is left"

echo "== the tarball, as docs/install.md says"
[ "$(wc -l < steps)" -ge 8 ] || fail "docs/install.md has no steps"
sh -eux steps
serve /etc/systemd/system/dynomite.service
INSIDE
DEBIAN_FRONTEND=noninteractive chroot "$place/system" sh /tmp/package/run
