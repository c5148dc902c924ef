# Builds the last stage of the Containerfile without a registry. The base comes from Debian's archive, with the security
# updates, and a finished daemon replaces the first stage. Arguments: an empty directory, the archive to write, the
# version, the daemon, the release of Debian.
set -eu
place=$1 archive=$2 version=$3 daemon=$4 release=$5
buildah() { command buildah --root "$place/storage" --runroot "$place/run" --storage-driver vfs "$@"; }
umask 022
mount -t tmpfs tmpfs "$place"

# Without the hook, Debian 12 installs Perl only to merge /usr.
hook=
[ "$release" != bookworm ] || hook=--hook-dir=/usr/share/mmdebstrap/hooks/merged-usr
mmdebstrap --quiet --variant=essential $hook \
    --dpkgopt='path-exclude=/usr/share/locale/*' --dpkgopt='path-exclude=/usr/share/info/*' \
    --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-include=/usr/share/man/man[1-9]' \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-include=/usr/share/doc/*/copyright' \
    "$release" "$place/base" > /dev/null
# These files describe the machine that builds the image, or come from the container's runtime.
rm -rf "$place/base/etc/apt" "$place/base/etc/hostname" "$place/base/etc/resolv.conf" "$place/base/dev/"*

base=$(buildah from scratch)
buildah add --quiet "$base" "$place/base" /
buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$base"
buildah commit --quiet --rm "$base" localhost/debian > /dev/null

mkdir "$place/build"
install --strip "$daemon" "$place/build/dynomite"
buildah build --quiet --pull-never --isolation chroot --http-proxy=false --file packaging/container/Containerfile \
    --build-arg BASE=localhost/debian --build-context "build=$place/build" --tag localhost/dynomite . > /dev/null
buildah push --quiet localhost/dynomite "oci-archive:$archive:dynomite:$version"
