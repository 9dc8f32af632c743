import { isSystemPath, isWithin } from "./mounts.ts";

/** Folders whose whole content the node's own programs provide or use. */
const SYSTEM_TREES = (
  "/bin /sbin /lib /lib32 /lib64 /boot /run /var/run /var/lock /dev /tmp/.X11-unix /var/log/journal /usr/bin /usr/sbin /usr/lib " +
  "/usr/lib64 /usr/libexec /usr/local/bin /usr/share/ca-certificates /usr/share/fonts /etc/ssl/certs /etc/pki/ca-trust /etc/systemd " +
  "/var/lib/dbus /var/lib/containerd /var/lib/docker/containers"
).split(" ");

/** Folders and files of the operating system. What lies below such a folder can be a service's own, as /var/log/nginx is. */
const SYSTEM_PATHS = new Set((
  "/etc /usr /var /var/lib /var/log /var/tmp /tmp /var/lib/docker /var/lib/docker/volumes /etc/passwd /etc/group /etc/shadow " +
  "/etc/hosts /etc/hostname /etc/resolv.conf /etc/os-release /var/log/syslog /var/log/messages /var/log/auth.log"
).split(" "));

/** Reports whether a normalized path means something only on its node, so that a copy of it would be of no use. */
export function belongsToNode(path: string): boolean {
  return isSystemPath(path) || SYSTEM_PATHS.has(path) || SYSTEM_TREES.some((tree) => isWithin(path, tree)) ||
    /[._]sock(et)?$/.test(path);
}
