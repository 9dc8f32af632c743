import type { ProcessSpec } from "../io/process_spec.ts";
import type { RuntimeSpec, SpecMount, SpecProcess } from "../oci/spec.ts";
import { isDirectoryMount } from "../volumes/container_mounts.ts";

/**
 * Docker's data directory. In a privileged guest, a volume at this path holds a disk image; see
 * guest/docker_disk.sh.
 */
const DOCKER_DATA = "/var/lib/docker";

/** Kernel parameters that belong to a namespace, and that crun therefore sets. */
const NAMESPACED_SYSCTL =
  /^(net\.|fs\.mqueue\.|kernel\.(msg(max|mnb|mni)|sem|shm(all|max|mni|_rmid_forced))$)/;

/**
 * Shell command that sets the kernel parameter $0 to $1. On failure, it writes the file `reason`, which
 * control.sh reports, because crun does not say why a hook has failed.
 */
const SET_SYSCTL =
  /* sh */ '/bin/sysctl -qw "$0=$1" 2>/dev/null || { echo "the kernel of the guest refuses the sysctl $0=$1" >/run/main/reason; exit 1; }';

/** The parts of a guest's OCI spec that privileges change. */
interface GuestSpec extends Pick<RuntimeSpec, "mounts" | "hooks"> {
  process: ProcessSpec;
  linux: Pick<RuntimeSpec["linux"], "sysctl">;
}

/**
 * Returns a guest's spec in which the container also has access to the devices, modules, cgroups and
 * parameters of the guest's kernel. The capabilities and security profiles stay as the request has set them.
 * See docs/explanations/applications.md.
 */
export function withGuestPrivileges<S extends GuestSpec>(spec: S): S {
  const { bounding, effective, permitted } = (spec.process as ProcessSpec & SpecProcess).capabilities;
  const sysctls = Object.entries(spec.linux.sysctl);
  const hooks = sysctls.filter(([name]) => !NAMESPACED_SYSCTL.test(name))
    .map((entry) => ({ path: "/bin/sh", args: ["sh", "-c", SET_SYSCTL, ...entry] }));
  return {
    ...spec,
    // Omit the inheritable and ambient capability sets. As in Docker, a process then has the capabilities
    // only if it runs as root.
    process: { ...spec.process, capabilities: { bounding, effective, permitted } },
    mounts: [...spec.mounts.map(privilegedMount), bind("/lib/modules", "ro")],
    linux: {
      ...spec.linux,
      sysctl: Object.fromEntries(sysctls.filter(([name]) => NAMESPACED_SYSCTL.test(name))),
    },
    hooks: { createRuntime: hooks },
  };
}

/**
 * Returns the index of the writable volume or directory that is mounted at Docker's data directory, or
 * undefined if there is none.
 */
export function dockerDataIndex({ mounts }: Pick<RuntimeSpec, "mounts">): number | undefined {
  const index = mounts.findIndex((mount) =>
    mount.destination === DOCKER_DATA && isDirectoryMount(mount) && !mount.options.includes("ro")
  );
  return index < 0 ? undefined : index;
}

function privilegedMount(mount: SpecMount): SpecMount {
  // Bind-mount the guest's devtmpfs, which also shows devices that appear later.
  if (mount.destination === "/dev") return bind("/dev");
  if (mount.type !== "sysfs" && mount.type !== "cgroup") return mount;
  return { ...mount, options: mount.options.map((option) => option === "ro" ? "rw" : option) };
}

function bind(path: string, ...options: string[]): SpecMount {
  return { type: "bind", source: path, destination: path, options: ["bind", ...options] };
}
