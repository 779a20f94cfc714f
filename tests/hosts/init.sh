#!/bin/busybox sh
# The first process of a guest. It runs the phase in its argument as an ordinary user with the
# kernel's default limits, once for each driver. Then it cuts the power, which loses the page cache.
set -e
/bin/busybox --install -s /bin
export PATH=/bin
mkdir -p /proc /sys /dev /etc /disk /lib/modules
mkdir -m 1777 /tmp
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mv /modules "/lib/modules/$(uname -r)"
depmod
for module in /lib/modules/*/*.ko; do modprobe "$(basename "$module" .ko)"; done
mount -t ext4 /dev/vda /disk
ip link set lo up
# These processors have no random numbers, and a static program only polls for the kernel's. A read
# makes the kernel gather them.
head -c 1 /dev/random >/dev/null
echo 'user:x:1000:1000::/tmp:/bin/sh' >/etc/passwd
echo 'user:x:1000:' >/etc/group

page=$(awk '/KernelPageSize/ { print $2; exit }' /proc/self/smaps)
echo "$1: $(ringway --version) on $(uname -srm), $(nproc) CPUs, pages of $page KiB"
verdict=passed
for driver in auto epoll; do
  su user -c "RINGWAY_DRIVER=$driver /bin/checks.sh $1" || verdict=FAILED
done
echo "$1: $verdict"
poweroff -f -n
