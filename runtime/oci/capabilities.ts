import type { SecurityOptions } from "../contract/container_options.ts";

/**
 * Capabilities of root in a container: Docker's default set without four that ordinary services do not need.
 * These are NET_RAW (raw and packet sockets, which allow spoofing), MKNOD (device nodes), AUDIT_WRITE (forged
 * audit records) and SETFCAP (file capabilities, which have no effect with no_new_privs). The remaining ones
 * allow an entrypoint to change owners, switch users, chroot and bind ports below 1024.
 */
export const CONTAINER_CAPABILITIES: readonly string[] = [
  "CAP_CHOWN",
  "CAP_DAC_OVERRIDE",
  "CAP_FOWNER",
  "CAP_FSETID",
  "CAP_KILL",
  "CAP_NET_BIND_SERVICE",
  "CAP_SETGID",
  "CAP_SETPCAP",
  "CAP_SETUID",
  "CAP_SYS_CHROOT",
];

const names = (text: string): readonly string[] => text.trim().split(/\s+/).map((name) => `CAP_${name}`);

/**
 * Non-default capabilities that affect only the container. NET_ADMIN is an exception without a user
 * namespace; see {@linkcode controlsNetwork}.
 */
const NAMESPACED = names("IPC_OWNER NET_ADMIN NET_BROADCAST NET_RAW SETFCAP SYS_PTRACE");

/** Capabilities that give control of the machine unless the container has a user namespace. */
const NEEDS_USER_NAMESPACE = names("CHECKPOINT_RESTORE DAC_READ_SEARCH SYS_ADMIN SYS_BOOT");

/**
 * Capabilities that a container may have only if it runs without a user namespace, because the kernel ignores
 * them inside one. They do not give control of the machine.
 */
const NEEDS_HOST_USERS = names(
  "AUDIT_WRITE BLOCK_SUSPEND IPC_LOCK LEASE MKNOD SYS_NICE SYS_RESOURCE WAKE_ALARM",
);

/** Capabilities that control the machine. The kernel ignores them in a user namespace. */
const CONTROLS_MACHINE = names(
  `AUDIT_CONTROL AUDIT_READ BPF LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE PERFMON SYSLOG
  SYS_MODULE SYS_PACCT SYS_RAWIO SYS_TIME SYS_TTY_CONFIG`,
);

/** All capabilities of Linux 6, in the order of their numbers. */
const ALL_CAPABILITIES = names(
  `CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST
  NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE
  SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM
  BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE`,
);

/**
 * Applies Docker's options `--cap-add` and `--cap-drop` to the default capabilities, and returns the result. Both lists may contain
 * `ALL`. Returns undefined if both are empty. Throws an Error for an unknown name.
 */
export function selectCapabilities(
  { add, drop }: { add: readonly string[]; drop: readonly string[] },
): string[] | undefined {
  if (add.length + drop.length === 0) return undefined;
  const added = add.flatMap(capabilitiesOf);
  const dropped = drop.flatMap(capabilitiesOf);
  const hasAll = add.some((name) => name.toUpperCase() === "ALL");
  const kept = [...CONTAINER_CAPABILITIES, ...hasAll ? added : []].filter((name) => !dropped.includes(name));
  return [...new Set([...kept, ...hasAll ? [] : added])].sort();
}

/** Returns the capabilities of root in a container. */
export function rootCapabilities(
  { capabilities = CONTAINER_CAPABILITIES, hasRawSockets }: SecurityOptions = {},
): string[] {
  return [...new Set([...capabilities, ...hasRawSockets ? ["CAP_NET_RAW"] : []])];
}

/** Returns a container's capabilities that are not among the default ones. */
export function addedCapabilities(capabilities: readonly string[] = []): string[] {
  return capabilities.filter((name) => !CONTAINER_CAPABILITIES.includes(name));
}

/** Reports whether a value of `--cap-add` is a capability that affects only the container. False for `ALL` and unknown names. */
export function affectsOnlyContainer(text: string): boolean {
  return [...CONTAINER_CAPABILITIES, ...NAMESPACED].includes(fullName(text));
}

/** Reports whether a value of `--cap-add` includes a capability that controls the machine. */
export function controlsMachine(text: string): boolean {
  return text.toUpperCase() === "ALL" || CONTROLS_MACHINE.includes(fullName(text));
}

/** Reports whether a value of `--cap-add` is a capability that controls the machine unless the container has a user namespace. */
export function needsUserNamespace(text: string): boolean {
  return NEEDS_USER_NAMESPACE.includes(fullName(text));
}

/**
 * Returns whether a value of `--cap-add` is NET_ADMIN, which controls the host's network unless the container
 * has a user namespace. The kernel grants the capability for all network namespaces that the container's user
 * namespace owns.
 */
export function controlsNetwork(text: string): boolean {
  return fullName(text) === "CAP_NET_ADMIN";
}

/** Reports whether a value of `--cap-add` is a capability that has no effect in a user namespace, and does not control the machine. */
export function needsHostUsers(text: string): boolean {
  return NEEDS_HOST_USERS.includes(fullName(text));
}

/**
 * If a container requests all capabilities, reduces them to the agent's own bounding set, as Docker does.
 * `status` is the content of /proc/self/status.
 */
export function withinBoundingSet(
  security: SecurityOptions | undefined,
  status: string,
): SecurityOptions | undefined {
  if (security?.capabilities?.length !== ALL_CAPABILITIES.length) return security;
  const bits = BigInt(`0x${/^CapBnd:\s*(\w+)/m.exec(status)![1]}`);
  return { ...security, capabilities: ALL_CAPABILITIES.filter((_, number) => bits >> BigInt(number) & 1n) };
}

function capabilitiesOf(text: string): readonly string[] {
  if (text.toUpperCase() === "ALL") return ALL_CAPABILITIES;
  const name = fullName(text);
  if (ALL_CAPABILITIES.includes(name)) return [name];
  throw new Error("there is no such capability");
}

function fullName(text: string): string {
  const upper = text.toUpperCase();
  return upper.startsWith("CAP_") ? upper : `CAP_${upper}`;
}

/**
 * Returns the first security option that requires a user namespace, for example `capability SYS_ADMIN`; undefined if there is none.
 * Without the namespace, such an option could give the container control of the machine.
 */
export function userNamespaceNeed(
  { capabilities, seccomp, appArmor }: SecurityOptions = {},
): string | undefined {
  const name = capabilities?.find((each) =>
    controlsMachine(each) || needsUserNamespace(each) || controlsNetwork(each)
  );
  if (name !== undefined) return `capability ${name.slice("CAP_".length)}`;
  if (seccomp !== undefined) return "a custom seccomp profile";
  return appArmor === undefined ? undefined : "a custom AppArmor profile";
}
