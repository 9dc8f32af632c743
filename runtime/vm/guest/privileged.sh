#!/bin/sh -e
# Gives a privileged guest its kernel's modules and devices. Run by init.sh. vm_modules names the disk that
# ../modules_disk.ts has built.
# shellcheck disable=SC2154 # the kernel sets vm_*

mkdir /lib/modules
mount -t ext4 -o ro "/dev/$vm_modules" /lib/modules
echo /bin/modprobe >/proc/sys/kernel/modprobe

# The container gets this /dev, so create the device files that udev would add. Opening one of these devices
# loads its module.
cd /dev
while read -r module name number; do
  [ "$module" != "#" ] && [ ! -e "$name" ] || continue
  case $name in */*) mkdir -p "${name%/*}" ;; esac
  major=${number%:*}
  mknod -m 600 "$name" "${number%%[0-9]*}" "${major#?}" "${number#*:}"
done <"/lib/modules/$(uname -r)/modules.devname"
for name in fuse net/tun; do [ ! -e $name ] || chmod 666 $name; done
ln -s /proc/self/fd fd
ln -s fd/0 stdin
ln -s fd/1 stdout
ln -s fd/2 stderr
