import { isDeepStrictEqual } from "node:util";
import { posix } from "node:path";
import type { DeviceRequest } from "../engine.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import { compareTexts } from "../lib/text.ts";
import { cdiChanges, isCdiName } from "./cdi.ts";
import {
  ALL_DEVICES,
  DEFAULT_DEVICES,
  mergeEnv,
  type RuntimeSpec,
  type SpecDevice,
  type SpecMount,
  type SpecResources,
} from "./spec.ts";

/** Maximum number of device files of a container. A request to start a workload with more is refused. */
export const MAX_DEVICE_FILES = 256;

/** Mount options of device files. All other bind mounts have the option `nodev`. */
const OPTIONS = ["bind", "rprivate", "nosuid", "noexec"];
const PERMISSIONS = { r: 0o4, w: 0o2 } as const;

/** Returns a container's spec with the given devices added. Throws `precondition` for a device that this machine cannot provide. */
export async function withDevices(
  spec: RuntimeSpec,
  devices: readonly DeviceRequest[] = [],
  options: { hasUserNamespace: boolean; cdiDirs?: readonly string[] },
): Promise<RuntimeSpec> {
  if (devices.length === 0 && !isPrivileged(spec)) return spec;
  const { process } = spec;
  const cdi = await cdiChanges(devices.map(({ source }) => source).filter(isCdiName), options.cdiDirs);
  const plain = devices.filter(({ source }) => !isCdiName(source));
  const mounts = [...spec.mounts, ...await deviceMounts([...plain, ...cdi.devices], options), ...cdi.mounts];
  const additionalGids = [...new Set([...process.user.additionalGids, ...cdi.additionalGids])];
  return await withDeviceRules({
    ...spec,
    process: { ...process, env: mergeEnv(process.env, cdi.env), user: { ...process.user, additionalGids } },
    mounts,
    ...(Object.keys(cdi.hooks).length > 0 && { hooks: cdi.hooks }),
  });
}

/**
 * Returns a container's spec with cgroup rules for its devices. Call this before each start, because device
 * numbers can change at a reboot. A privileged container gets all devices that the machine currently has.
 * Throws `precondition` if a requested device no longer exists.
 */
export async function withDeviceRules<S extends Pick<RuntimeSpec, "mounts" | "linux">>(spec: S): Promise<S> {
  const rules = await deviceRules(spec.mounts ?? []);
  if (isPrivileged(spec)) {
    return { ...spec, linux: { ...spec.linux, devices: await allDevices(spec.mounts) } };
  }
  if (rules.length === 0) return spec;
  const { linux } = spec;
  const devices = [...DEFAULT_DEVICES, ...rules];
  return { ...spec, linux: { ...linux, resources: { ...linux.resources, devices } } };
}

/**
 * Returns the bind mounts of a container's device files. Throws `precondition` for a device that does not exist.
 *
 * In a user namespace, the container's root is an unprivileged user of the host. If `hasUserNamespace` is set, the function
 * therefore also throws `precondition` for a device that is not accessible to all users of the host.
 */
export async function deviceMounts(
  devices: readonly DeviceRequest[],
  { hasUserNamespace }: { hasUserNamespace: boolean },
): Promise<SpecMount[]> {
  const files = (await Promise.all(devices.map(deviceFiles))).flat();
  if (files.length > MAX_DEVICE_FILES) {
    throw refusal(devices[0].source, `at most ${MAX_DEVICE_FILES} device files are allowed`);
  }
  return files.map(({ source, target, access, mode }) => {
    const denied = (["r", "w"] as const).some((each) =>
      access.includes(each) && (mode & PERMISSIONS[each]) === 0
    );
    if (hasUserNamespace && denied) {
      throw refusal(
        source,
        "only its owner on the node can use it; make it accessible to all users, or disable the user namespace (--userns host)",
      );
    }
    return {
      destination: target,
      type: "bind",
      source,
      options: [...OPTIONS, ...access.includes("w") ? [] : ["ro"]],
    };
  });
}

/**
 * Returns the cgroup rules for the device files among a container's mounts, with their current device numbers. Throws
 * `precondition` for a device that no longer exists.
 */
export async function deviceRules(mounts: readonly SpecMount[]): Promise<SpecResources["devices"]> {
  const files = mounts.filter(({ type, options }) =>
    type === "bind" && OPTIONS.every((each) => options.includes(each)) &&
    !options.includes("nodev")
  );
  return await Promise.all(files.map(async ({ source, options }) => {
    return {
      allow: true,
      ...numbersOf(await statDevice(source)),
      access: options.includes("ro") ? "r" : "rw",
    };
  }));
}

/** Returns whether a spec belongs to a privileged container. */
export function isPrivileged({ linux }: Pick<RuntimeSpec, "linux">): boolean {
  return isDeepStrictEqual(linux.resources.devices, ALL_DEVICES);
}

/**
 * Returns the host's devices at or below `path`, except for the console and for paths at which the container
 * has a mount.
 */
async function allDevices(mounts: readonly SpecMount[], path = "/dev"): Promise<SpecDevice[]> {
  const isCovered = mounts.some(({ destination, type }) =>
    destination === path && (path !== "/dev" || type === "bind")
  );
  if (isCovered || ["/dev/console", "/dev/ptmx"].includes(path)) return [];
  const info = await Deno.lstat(path).catch(ignoreMissing);
  if (info?.isCharDevice || info?.isBlockDevice) {
    return [{ path, ...numbersOf(info), fileMode: info.mode! & 0o777, uid: info.uid!, gid: info.gid! }];
  }
  if (!info?.isDirectory) return [];
  return (await Array.fromAsync(Deno.readDir(path), ({ name }) => allDevices(mounts, `${path}/${name}`)))
    .flat();
}

/** Decodes a device number like glibc's gnu_dev_major and gnu_dev_minor. */
function numbersOf(info: Deno.FileInfo): Pick<SpecDevice, "type" | "major" | "minor"> {
  const rdev = info.rdev ?? 0;
  return {
    type: info.isBlockDevice ? "b" : "c",
    major: (rdev >>> 8) & 0xfff,
    minor: (rdev & 0xff) | ((rdev >>> 12) & 0xfff00),
  };
}

/** Returns the requested device files with their modes. A request for a directory includes all devices below it. */
async function deviceFiles(
  { source, target, access }: DeviceRequest,
): Promise<(DeviceRequest & { mode: number })[]> {
  const { isDirectory, mode } = await statDevice(source);
  if (!isDirectory) return [{ source, target, access, mode: mode ?? 0 }];
  const entries = await Array.fromAsync(Deno.readDir(source));
  const inside = entries.sort((a, b) => compareTexts(a.name, b.name)).map(({ name }) =>
    deviceFiles({ source: posix.join(source, name), target: posix.join(target, name), access })
  );
  return (await Promise.all(inside)).flat();
}

async function statDevice(path: string): Promise<Deno.FileInfo> {
  const info = await Deno.stat(path).catch(() => undefined); // the device does not exist
  if (info === undefined) throw refusal(path, "this node does not have it");
  if (!info.isDirectory && !info.isCharDevice && !info.isBlockDevice) {
    throw refusal(path, "it is not a device");
  }
  return info;
}

function refusal(path: string, reason: string): RuntimeError {
  return cannot(`use device "${path.slice(0, 256)}"`, "precondition", reason, { tag: "host-access" });
}
