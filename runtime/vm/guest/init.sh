#!/bin/sh -e
# PID 1 of a guest. The variables vm_* come from the kernel's command line; see ../drivers.ts.

# crun's pivot_root fails on the initramfs itself, but not on a bind mount of it.
if [ "${1-}" != moved ]; then
  mount --bind / /share
  cd /share
  mount --move . /
  exec chroot . /init moved
fi
# If PID 1 ended, the kernel's panic would push the reason off the console.
trap 'echo "the guest cannot start; does its kernel have the modules for virtio?"; stty sane; reboot -f' EXIT
mount -t devtmpfs none /dev
mkdir /dev/pts
mount -a
for module in /modules/common/* /modules/"$vm_bus"/* /modules/"$vm_root"/*; do
  [ ! -e "$module" ] || insmod "$module"
done
rm -rf /modules

# The node gets free memory back in blocks of 64 KiB, instead of 2 MiB.
order=/sys/module/page_reporting/parameters/page_reporting_order
[ ! -e $order ] || echo 4 >$order

if [ "$vm_root" = disk ]; then
  mkdir /share/rootfs
  mount -t ext4 /dev/vda /share/rootfs
else
  mount -t virtiofs share /share
fi

# eth0 goes to the container's network namespace, from which the control link eth1 cannot be reached.
: >/run/net
unshare --net=/run/net sh -ec '
  nsenter -t 1 -n ip link set eth0 netns $$
  ip link set lo up
  ip link set eth0 up
  ip address add "$vm_address/32" dev eth0
  ip route add default via "$vm_gateway" dev eth0 onlink'
ifconfig eth1 "$vm_control" netmask 255.255.255.252

nc -ll -p 23 -e /bin/control &
# Without a password, because only the supervisor is on that link.
dropbear -B -m -W 262144 -r /etc/host_key -p "$vm_control:22"
until grep -q ':0017 ' /proc/net/tcp*; do usleep 10000; done
echo "the guest is ready"
# The shell reaps orphans while it waits.
wait
