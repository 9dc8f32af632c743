# Sourced by the other scripts: sets the repository root, pinned versions, and a PATH that prefers .tools.
# shellcheck shell=bash disable=SC2034 # those scripts use the variables
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd -P)
deno_version=2.9.11
# The bundler of that version of Deno, and its folder in Deno's cache.
esbuild_version=0.25.5
esbuild_folder=dl/esbuild-0.25.5-1
# SHA-256 of the executables in the npm packages @deno/linux-ARCH-glibc and @esbuild/linux-ARCH.
x64_deno_sha256=29322b3aac096ca2704b6b21f4e6fd69be21aff07d87a0d4191ff209563c038d
x64_esbuild_sha256=3331e0b23c99d93d9a39e436a4838de40ca1c95ac3bcbd9874ba169d8545b634
arm64_deno_sha256=3310880878caa962b4d1cc16fdd4800518903ba3dbb294b448e96a45835333e1
arm64_esbuild_sha256=d6d656d9326ce1c55c01f73604a3cffda35c63cce60016e9ed795ac91cd1e67d
if [ "$(uname -s)" != Linux ]; then
  echo "${0##*/}: Hypercore is built and run on Linux, and this is $(uname -s). Use a server or a virtual machine with Debian 12 or 13." >&2
  echo "On a Mac, Lima makes one: 'brew install lima', 'limactl start template://debian-12', 'limactl shell debian-12'; clone into its home folder." >&2
  exit 1
fi
case $(uname -m) in
  x86_64) arch=x64 ;;
  aarch64) arch=arm64 ;;
  *) echo "${0##*/}: Deno does not run on $(uname -m)" >&2 && exit 1 ;;
esac
export PATH="$root/.tools/bin:$root/.tools/node_modules/.bin:$PATH"
export DENO_NO_UPDATE_CHECK=1 DENO_NO_PROMPT=1

die() {
  echo "${0##*/}: $*" >&2
  exit 1
}

# os_release NAME: prints a value of os-release(5), such as ID; nothing if it is not set.
os_release() { (. /etc/os-release && echo "${!1-}") 2>/dev/null || true; }

# check_sha256 WHAT FILE ARCH_PROGRAM: ends the script unless the file has the checksum above, such as that of x64_deno.
check_sha256() {
  local found pinned=${3}_sha256
  found=$(sha256sum <"$2" | cut -c1-64)
  [ "$found" = "${!pinned}" ] || die "cannot use $1: its SHA-256 is $found, not ${!pinned} as in tools/env.sh"
}

# Prints the path of a BusyBox that needs no libraries, after tools/setup.sh.
static_busybox() { if [ -e "$root/.tools/busybox" ]; then echo "$root/.tools/busybox"; else echo /bin/busybox; fi; }

# Prints why nodes with containers and mirrored volumes cannot run on this machine; nothing if they can. Installs nothing.
container_obstacle() {
  if [ "$(id -u)" != 0 ]; then
    echo "containers need root; use sudo"
  elif ! command -v apt-get >/dev/null; then
    echo "apt-get is missing; use Debian or Ubuntu"
  elif ! unshare --mount --net --pid --fork true 2>/dev/null; then
    echo "namespaces cannot be created here; use a virtual machine or a privileged container"
  elif ! grep -Eq '^\S+ \S+ cgroup2? rw' /proc/self/mounts; then
    echo "no cgroup file system is writable; use a virtual machine or a privileged container"
  elif ! { true </dev/fuse && true </dev/loop-control; } 2>/dev/null; then
    echo "FUSE or loop devices are missing; try 'modprobe -a fuse loop'"
  fi
}
