#!/usr/bin/env bash
# Runs one test on Debian's kernel with its default settings, in an emulated machine that has only a loopback interface.
# Usage: boot.sh SCRATCH ETCD TEST-BINARY TEST-NAME
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
etcd=$(realpath "$2") tests=$(realpath "$3")
cd "$1"

kernel=$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends: linux-image/ {print $2}')
apt-get download -qq "${kernel:?needs the package lists of Debian}" busybox-static
for package in *.deb; do dpkg-deb --extract "$package" packages; done

mkdir -p initrd/{bin,root} disk/{bin,dev,etc,opt,proc,sys,tmp}
for directory in initrd disk; do cp "$(find packages -path '*/bin/busybox')" $directory/bin; done
cp "$(find packages -name 'sch_netem.ko*')" disk/opt
cp "$etcd" disk/opt/etcd
cp "$tests" disk/opt/tests
cp "$(command -v tc)" disk/opt/tc
# A static binary has no libraries, and makes ldd fail.
{ ldd disk/opt/{etcd,tests,tc} || true; } | grep -oP '\s\K/\S+' | sort -u | xargs cp --parents --dereference -t disk
echo '127.0.0.1 localhost' > disk/etc/hosts

cat > initrd/init <<'INIT'
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
for _ in $(seq 60); do [ -e /dev/nvme0n1 ] || sleep 1; done
mount -t ext4 /dev/nvme0n1 /root && chroot /root /bin/busybox sh -e /run.sh
poweroff -f
INIT
cat > disk/run.sh <<RUN
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
echo +memory > /sys/fs/cgroup/cgroup.subtree_control
insmod /opt/sch_netem.ko*
ip link set lo up mtu 1500
ulimit -n 20000
PATH=/bin MAINSTAY_GUEST=1 /opt/tests --nocapture --color=never --exact '$4'
RUN
chmod +x initrd/init
(cd initrd && find . | bin/busybox cpio -o -H newc) > initrd.img
mke2fs -q -t ext4 -d disk disk.img 4G

exec qemu-system-x86_64 -nodefaults -nic none -display none -serial stdio -no-reboot -cpu Westmere -m 3G \
  -kernel packages/boot/vmlinuz-* -initrd initrd.img -append 'console=ttyS0 loglevel=4 panic=-1 mitigations=off' \
  -drive file=disk.img,format=raw,if=none,id=disk,cache=unsafe -device nvme,drive=disk,serial=1 < /dev/null
