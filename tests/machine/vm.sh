#!/usr/bin/env bash
# A Debian machine with systemd, cgroups v2 and AppArmor in QEMU. It lives in a network namespace of its own, which has no route to
# anywhere else. Needs root and the packages of `tools/setup.sh machine`.
#
#   vm.sh image PACKAGE…    makes the disk of a new machine, and a package mirror with the given packages, which are not installed
#   vm.sh boot              starts the machine, and waits for ssh; its disk is kept until `destroy`
#   vm.sh run COMMAND…      runs a shell command as root in the machine
#   vm.sh outside COMMAND…  runs a command on the machine's LAN, as 10.77.0.1; the machine is 10.77.0.2
#   vm.sh off               shuts the machine down
#   vm.sh cut               cuts the power: what the machine's kernel has not written to the disk is lost
#   vm.sh destroy           removes the machine and its network, but not the result of `image`
#
# VM_SUITE  bookworm (Debian 12) or trixie (Debian 13)
# VM_ARCH   amd64 by default, or arm64, which needs the packages of `tools/setup.sh arm64`
# VM_LAN    name of the image and the network; VM_SUITE by default
# VM_NODE   2 selects a second machine there, at 10.77.0.3, which is destroyed with the first one at the latest
# VM_DIR    directory of all files. VM_DIR/VM_LAN/mirror has the mirror, which the machine expects at http://10.77.0.1/.
#           The serial console is written to VM_DIR/VM_LAN/console, and that of the second machine to node2/console there.
# VM_MIB    memory of the machine; 3072 by default. It has no swap.
# VM_ACCEL  QEMU's accelerator; tcg (software emulation) by default
# VM_EXTRA  further packages that `image` installs, which is much faster than in the machine
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"

readonly TIMEOUT_SECONDS=900
# Ubuntu 26.04 has this setting, which changes the AppArmor label of containers. Debian 12's kernel ignores it.
readonly AS_ON_UBUNTU=sysctl.kernel.apparmor_restrict_unprivileged_unconfined=1
readonly BASE_PACKAGES="systemd-sysv udev dbus apparmor openssh-server sudo iproute2 procps ca-certificates"
suite=${VM_SUITE:?}
vm_arch=${VM_ARCH:-amd64}
lan=${VM_LAN:-$suite}
node=${VM_NODE:-1}
dir=${VM_DIR:-$root/.tools/machine}/$lan
own=$dir
[ "$node" = 1 ] || own=$dir/node$node
netns=hcvm-$lan
case $vm_arch in
  amd64)
    # The CPU has AMD's virtualization, so the machine has KVM of its own. The features that are off are slow when emulated.
    qemu=(qemu-system-x86_64 -L /usr/share/seabios -accel "${VM_ACCEL:-tcg}" -cpu 'max,la57=off,erms=off,fsrm=off,mpx=off,smap=off')
    console=ttyS0 in_namespace=(unshare --mount)
    ;;
  arm64)
    # The CPU of a Raspberry Pi 4.
    qemu=(qemu-system-aarch64 -accel tcg -machine virt -cpu cortex-a72)
    console=ttyAMA0 in_namespace=("$root/tools/with-arm64.sh")
    ;;
  *) die "VM_ARCH is '$vm_arch' (amd64 or arm64)" ;;
esac

outside() { ip netns exec "$netns" "$@"; }

is_running() { [ -f "$own/pid" ] && grep -qsF "$own/disk" "/proc/$(<"$own/pid")/cmdline"; }

# One connection serves all commands, because a key exchange takes seconds under emulation.
run() {
  outside ssh -F none -i "$dir/key" -S "/run/$netns-$node.ssh" -o ControlMaster=auto -o ControlPersist=600 -o BatchMode=yes \
    -o LogLevel=error -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o KexAlgorithms=curve25519-sha256 \
    -o ConnectTimeout=30 -o ServerAliveInterval=10 -o ServerAliveCountMax=12 "root@10.77.0.$((node + 1))" "$@"
}

wait_for_end() {
  local end=$((SECONDS + TIMEOUT_SECONDS))
  while is_running; do
    ((SECONDS < end)) || die "the machine does not stop; see $own/console"
    sleep 0.2
  done
  ssh -F none -S "/run/$netns-$node.ssh" -O exit vm 2>/dev/null || true
}

# Writes the configuration of the machine below the given directory.
configure() {
  mkdir -p "$1"/{root/.ssh,etc/{systemd/network,initramfs-tools/conf.d},usr/share/initramfs-tools/modules.d,var/log/journal}
  cp "$dir/key.pub" "$1/root/.ssh/authorized_keys"
  echo '/dev/vda / ext4 errors=remount-ro 0 1' >"$1/etc/fstab"
  printf 'MODULES=list\nRESUME=none\n' >"$1/etc/initramfs-tools/conf.d/vm"
  printf 'virtio_pci\nvirtio_blk\next4\n' >"$1/usr/share/initramfs-tools/modules.d/vm"
  for n in 1 2; do
    printf '[Match]\nMACAddress=52:54:00:00:00:0%s\n[Network]\nAddress=10.77.0.%s/24\nGateway=10.77.0.1\n' "$n" $((n + 1)) \
      >"$1/etc/systemd/network/node$n.network"
  done
}

image() {
  local made="$* ${VM_EXTRA-} $(sha256sum <"$0")"
  [ "$(cat "$dir/made" 2>/dev/null)" != "$made" ] || return 0
  [ -z "$(ls -A "$dir" 2>/dev/null)" ] || { [ -d "$dir/mirror" ] && grep -qs ' vm$' "$dir/key.pub"; } ||
    die "cannot make an image in $dir: it has other files; set VM_DIR to an empty directory"
  destroy
  rm -rf --one-file-system "$dir"
  mkdir -p "$dir/mirror"
  ssh-keygen -q -t ed25519 -N '' -C vm -f "$dir/key"
  configure "$dir/files"
  # Only here, because it runs apt-get to find the mirror, which would delay every other command.
  source "$root/tools/later_package.sh"
  # shellcheck disable=SC2016
  PACKAGES="$*" DIR=$dir "${in_namespace[@]}" mmdebstrap --quiet --variant=apt --architectures="$vm_arch" --skip=check/qemu \
    --include="linux-image-cloud-$vm_arch $BASE_PACKAGES ${VM_EXTRA-}" \
    --aptopt='Acquire::Check-Valid-Until "false"' --aptopt='Acquire::Retries "3"' \
    --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --essential-hook='cp -r "$DIR/files/." "$1"' \
    --customize-hook='chroot "$1" systemctl enable systemd-networkd' \
    --customize-hook='APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -qq -y -o Dir::Cache::Archives="$DIR/mirror" install --download-only --reinstall $PACKAGES' \
    "$suite" "$dir/root" "$mirror"
  (cd "$dir/mirror" && apt-ftparchive packages . >Packages)
  echo 'deb [trusted=yes] http://10.77.0.1/ ./' >"$dir/root/etc/apt/sources.list"
  echo vm >"$dir/root/etc/hostname"
  echo 'nameserver 10.77.0.1' >"$dir/root/etc/resolv.conf"
  printf '127.0.0.1 localhost\n127.0.1.1 vm vm2\n::1 localhost\n' >"$dir/root/etc/hosts"
  cp "$dir"/root/boot/vmlinuz-* "$dir/kernel"
  cp "$dir"/root/boot/initrd.img-* "$dir/initrd"
  mke2fs -q -t ext4 -E lazy_itable_init=0 "$dir/new-disk" -d "$dir/root" 6G >/dev/null
  rm -rf --one-file-system "$dir/root" "$dir/files"
  echo "$made" >"$dir/made"
}

boot() {
  if is_running; then die "the machine is running"; fi
  mkdir -p "$own"
  [ -f "$own/disk" ] || cp --sparse=always "$dir/new-disk" "$own/disk"
  if [ ! -e "/run/netns/$netns" ]; then
    ip netns add "$netns"
    printf '%s\n' 'link set lo up' 'link add lan type bridge' 'address add 10.77.0.1/24 dev lan' 'link set lan up' \
      'tuntap add tap'{1,2}' mode tap' 'link set tap'{1,2}' master lan up' |
      ip -n "$netns" -batch -
  fi
  # cache=unsafe loses nothing when QEMU is killed: the host's cache is the machine's disk.
  # norandmaps loads a program at the same addresses each time. With QEMU 7.2, that halves the CPU time of a repeated command of ours.
  outside "${qemu[@]}" -m "${VM_MIB:-3072}" -nodefaults -display none \
    -kernel "$dir/kernel" -initrd "$dir/initrd" -append "root=/dev/vda ro console=$console net.ifnames=0 mitigations=off norandmaps loglevel=4 $AS_ON_UBUNTU" \
    -drive "file=$own/disk,format=raw,if=virtio,cache=unsafe" -device virtio-rng-pci \
    -netdev "tap,id=lan,ifname=tap$node,script=no,downscript=no" -device "virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:00:00:0$node" \
    -chardev "file,id=console,path=$own/console,append=on" -serial chardev:console -daemonize -pidfile "$own/pid"
  local end=$((SECONDS + TIMEOUT_SECONDS))
  # The shared connection must not inherit the caller's pipes, or the caller would wait for its end.
  until run true </dev/null >/dev/null 2>&1; do
    is_running && ((SECONDS < end)) || die "the machine does not answer; see $own/console"
    sleep 2
  done
}

cut_power() {
  if is_running; then kill -9 "$(<"$own/pid")"; fi
  wait_for_end
}

destroy() {
  cut_power
  rm -f "$own"/{disk,pid,console}
  [ "$node" = 1 ] || return 0
  VM_NODE=2 "$0" destroy
  [ ! -e "/run/netns/$netns" ] || ip netns delete "$netns"
}

command=${1-}
shift || true
case $command in
  image | boot | run | outside | destroy) "$command" "$@" ;;
  off)
    run systemctl poweroff || true # the connection may end first
    wait_for_end
    ;;
  cut) cut_power ;;
  *) die "usage: vm.sh image|boot|run|outside|off|cut|destroy" ;;
esac
