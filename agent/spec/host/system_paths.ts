import { isSystemPath, isWithin } from "../mounts.ts";

/** System directories whose entire content belongs to the node's own programs. */
const SYSTEM_TREES = (
  "/bin /sbin /lib /lib32 /lib64 /boot /run /var/run /var/lock /dev /tmp/.X11-unix /var/log/journal /usr/bin /usr/sbin /usr/lib " +
  "/usr/lib64 /usr/libexec /usr/local/bin /usr/share/ca-certificates /usr/share/fonts /etc/ssl/certs /etc/pki/ca-trust /etc/systemd " +
  "/var/lib/dbus /var/lib/containerd /var/lib/docker/containers"
).split(" ");

/**
 * Individual directories and files of the operating system. Paths below these directories can still belong to
 * a service, such as /var/log/nginx.
 */
const SYSTEM_PATHS = new Set((
  "/etc /usr /var /var/lib /var/log /var/tmp /tmp /var/lib/docker /var/lib/docker/volumes /etc/passwd /etc/group /etc/shadow " +
  "/etc/hosts /etc/hostname /etc/resolv.conf /etc/os-release /var/log/syslog /var/log/messages /var/log/auth.log"
).split(" "));

/**
 * Whether a normalized path is specific to its node, such as a system directory or a socket, so that copying
 * it would be useless.
 */
export function belongsToNode(path: string): boolean {
  return isSystemPath(path) || SYSTEM_PATHS.has(path) || SYSTEM_TREES.some((tree) => isWithin(path, tree)) ||
    /[._]sock(et)?$/.test(path);
}
