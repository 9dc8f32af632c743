/** Directories that are searched for required programs. The same as in the PATH of systemd's services. */
const PROGRAM_DIRS = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/** Debian packages that the agent needs. A package counts as installed if one of the listed paths exists. */
const PACKAGES: Readonly<Record<string, readonly string[]>> = {
  containerd: program("containerd"),
  runc: program("runc"),
  "containernetworking-plugins": ["/usr/lib/cni/host-local", "/opt/cni/bin/host-local"],
  iptables: program("iptables"),
  nftables: program("nft"),
  iproute2: program("ip"),
  conntrack: program("conntrack"),
  rsync: program("rsync"),
  e2fsprogs: program("mke2fs"),
  mount: program("mount"),
};

function program(name: string): string[] {
  return PROGRAM_DIRS.map((dir) => `${dir}/${name}`);
}

/** Returns the names of the missing Debian packages. */
export function missingPackages(exists: (path: string) => boolean): string[] {
  return Object.keys(PACKAGES).filter((name) => !PACKAGES[name].some(exists));
}
