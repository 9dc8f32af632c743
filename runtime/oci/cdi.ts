import type { DeviceRequest } from "../engine.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { decodeText } from "../lib/text_files/decode.ts";
import type { SpecHook, SpecMount } from "./spec.ts";

/** Standard directories of Container Device Interface (CDI) specifications. Later directories take precedence. */
export const CDI_DIRS: readonly string[] = ["/etc/cdi", "/var/run/cdi"];

/** Maximum size of a CDI specification, in bytes. */
const MAX_CDI_BYTES = 4 << 20;
/** Full name of a CDI device: `vendor/class=name`. */
const NAME = /^([A-Za-z0-9][\w.-]*\/[A-Za-z0-9][\w.-]*)=([A-Za-z0-9][\w.:-]*)$/;

/** Changes to a container's OCI spec that a device needs: `containerEdits` of the CDI specification 1.0. */
interface ContainerEdits {
  env?: string[];
  deviceNodes?: { path: string; hostPath?: string; permissions?: string }[];
  mounts?: CdiMount[];
  hooks?: (SpecHook & { hookName: string })[];
  additionalGids?: number[];
}

interface CdiMount {
  hostPath: string;
  containerPath: string;
  /** Type of the file system, such as `tmpfs`; a bind mount by default. */
  type?: string;
  options?: string[];
}

interface CdiSpec {
  kind?: string;
  containerEdits?: ContainerEdits;
  devices?: { name: string; containerEdits?: ContainerEdits }[];
}

/** Combined changes to a container's spec for its CDI devices. */
export interface CdiChanges {
  env: string[];
  devices: DeviceRequest[];
  mounts: SpecMount[];
  /** OCI hooks by the stage of the container's lifecycle, such as `createContainer`. */
  hooks: Record<string, SpecHook[]>;
  additionalGids: number[];
}

/** Reports whether a device is given by its CDI name, such as `nvidia.com/gpu=all`. */
export function isCdiName(text: string): boolean {
  return NAME.test(text);
}

/**
 * Returns the combined changes to a container's spec for the given CDI devices. Throws `precondition` if a device is not defined by
 * any specification in `dirs`.
 */
export async function cdiChanges(names: readonly string[], dirs = CDI_DIRS): Promise<CdiChanges> {
  const specs = names.length === 0 ? [] : await readSpecs(dirs);
  const edits = new Set<ContainerEdits>();
  for (const name of names) {
    const [, kind, device] = NAME.exec(name) ?? [];
    const spec = specs.findLast((each) =>
      each.kind === kind && each.devices?.some((one) => one.name === device)
    );
    if (spec === undefined) {
      const reason = "this node has no such CDI device";
      throw cannot(`use device "${name}"`, "precondition", reason, { tag: "host-access" });
    }
    // The edits at the top level of a CDI specification are applied only once, even if several of its devices
    // are requested.
    for (
      const each of [
        spec.containerEdits,
        spec.devices!.find((one) => one.name === device)!.containerEdits,
      ]
    ) {
      if (each) edits.add(each);
    }
  }
  return combine([...edits]);
}

function combine(edits: readonly ContainerEdits[]): CdiChanges {
  const hooks: CdiChanges["hooks"] = {};
  for (const { hookName, ...hook } of edits.flatMap((each) => each.hooks ?? [])) {
    (hooks[hookName] ??= []).push(hook);
  }
  return {
    env: edits.flatMap(({ env = [] }) => env),
    devices: edits.flatMap(({ deviceNodes = [] }) =>
      deviceNodes.map(({ path, hostPath = path, permissions = "rw" }) => ({
        source: hostPath,
        target: path,
        access: permissions,
      }))
    ),
    mounts: edits.flatMap(({ mounts = [] }) => mounts.map(mountOf)),
    hooks,
    additionalGids: edits.flatMap(({ additionalGids = [] }) => additionalGids),
  };
}

function mountOf({ hostPath: source, containerPath: destination, type, options }: CdiMount): SpecMount {
  if (type && ![type, ...options ?? []].some((each) => each === "bind" || each === "rbind")) {
    return { destination, type, source, options: ["nosuid", "nodev", ...options ?? []] };
  }
  // Drop the mount option `rbind` from a device's mount. The engine treats every mount with this option as a
  // volume or host directory, and would give it an ID-mapped mount in a user namespace.
  const given = options?.filter((each) => each !== "rbind") ?? ["ro"];
  return { destination, type: "bind", source, options: [...new Set(["bind", "nosuid", "nodev", ...given])] };
}

async function readSpecs(dirs: readonly string[]): Promise<CdiSpec[]> {
  const specs: CdiSpec[] = [];
  for (const dir of dirs) {
    const entries = await Array.fromAsync(Deno.readDir(dir)).catch(() => []); // the directory does not exist
    for (
      const name of entries.map((entry) => entry.name).filter((each) => /\.(json|yaml)$/.test(each)).sort()
    ) {
      specs.push(await readSpec(`${dir}/${name}`));
    }
  }
  return specs;
}

/** Reads a CDI specification in YAML or JSON, which is a subset of YAML. */
async function readSpec(path: string): Promise<CdiSpec> {
  try {
    if ((await Deno.stat(path)).size > MAX_CDI_BYTES) {
      throw new Error(`it has more than ${MAX_CDI_BYTES} bytes`);
    }
    const { parseYaml } = await import("./yaml.ts");
    return parseYaml(decodeText(await Deno.readFile(path)), coerce, { merge: true }) ?? {};
  } catch (error) {
    throw cannot(`read CDI specification "${path}"`, "failed", reasonOf(error), { cause: error });
  }
}

/**
 * Converts a YAML value as CDI's own library does: an empty value counts as absent, and names and arguments
 * are strings even without quotes.
 */
function coerce(key: unknown, value: unknown): unknown {
  if (value === null) return undefined;
  if (key === "name") return String(value);
  return key === "args" && Array.isArray(value) ? value.map(String) : value;
}
