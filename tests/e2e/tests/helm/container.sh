# Runs a command in a file system like the image's. It must be started in a mount namespace of its own.
#
# Arguments: ROOT BINARIES DNS USER:GROUP FS_GROUP ro|rw [SOURCE TARGET ro|rw]... -- COMMAND...
set -eu
umask 022
root=$1 binaries=$2 dns=$3 user=$4 groups=$5 mode=$6
shift 6

bind() {
    mkdir -p "$root$2"
    mount --bind -o "$3" "$1" "$root$2"
}

mount -t tmpfs -o mode=755 tmpfs "$root"
# Unlike the release, debug binaries need the system's libraries.
for libraries in /lib /lib64 /usr/lib; do
    if [ -d "$libraries" ]; then bind "$libraries" "$libraries" ro; fi
done
bind "$binaries" /usr/local/bin ro
bind "$dns" /dns ro
bind /dev /dev rw
mkdir "$root/etc" "$root/proc" "$root/tmp"
mount -t proc proc "$root/proc"
ln -s /dns/hosts "$root/etc/hosts"
echo 'hosts: files' > "$root/etc/nsswitch.conf"
while [ "$1" != -- ]; do
    bind "$1" "$2" "$3"
    shift 3
done
shift
mount -o "remount,$mode" "$root"
exec /usr/sbin/chroot --userspec="$user" --groups="$groups" "$root" "$@"
