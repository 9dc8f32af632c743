import { parseToml } from "../../runtime/lib/text_files/toml.ts";
import { MAX_CPUS, MAX_MEMORY_MIB, parseImageRef } from "./values.ts";
import { printable } from "../output/mod.ts";

/** Content of a `hac.toml` file, the workload description format of the upstream Go program. */
export interface HacFile {
  name?: string;
  description?: string;
  cores?: number;
  /** Memory size, in MiB. */
  memory?: number;
  /** Path of the guest kernel. */
  kernel?: string;
  /** Path of the root file system image. */
  drive?: string;
  /** Host network device. */
  interface?: string;
  /** Image reference. */
  ref?: string;
}

const SECTIONS: Record<string, Record<string, "string" | "integer">> = {
  spacecore: { name: "string", description: "string" },
  hardware: {
    cores: "integer",
    memory: "integer",
    kernel: "string",
    drive: "string",
    interface: "string",
    ref: "string",
  },
};

/** Parses a `hac.toml` file. Throws an Error that names the invalid key or line. */
export function parseHac(text: string): HacFile {
  const file: Record<string, unknown> = {};
  for (const [section, table] of Object.entries(parseToml(text))) {
    const keys = Object.hasOwn(SECTIONS, section) ? SECTIONS[section] : undefined;
    if (keys === undefined) throw new Error(`unknown section [${printable(section)}]`);
    if (typeof table !== "object" || table === null || Array.isArray(table)) {
      throw new Error(`${section} is not a table`);
    }
    for (const [key, value] of Object.entries(table)) {
      if (!Object.hasOwn(keys, key)) throw new Error(`unknown key ${section}.${printable(key)}`);
      if (keys[key] === "string" ? typeof value !== "string" : !Number.isInteger(value)) {
        throw new Error(`${section}.${key} is not ${keys[key] === "string" ? "a string" : "a whole number"}`);
      }
      file[key] = value;
    }
  }
  const hac = file as HacFile;
  checkRange("hardware.cores", hac.cores, MAX_CPUS);
  checkRange("hardware.memory", hac.memory, MAX_MEMORY_MIB);
  if (hac.ref !== undefined) parseImageRef(hac.ref);
  return hac;
}

/**
 * Derives a workload name from the `name` in a `hac.toml` file, which is free text such as "Test Node".
 * Returns undefined if no valid characters remain.
 */
export function workloadName({ name = "" }: HacFile): string | undefined {
  return name.normalize().toLowerCase().match(/[a-z0-9]+/g)?.join("-");
}

/** Returns a warning for each key of a parsed HAC file that Hypercore ignores, such as `hardware.drive`. */
export function hacWarnings(hac: HacFile): string[] {
  return [
    ...hac.drive
      ? ["hardware.drive is ignored: the root file system is the image; keep data in a --volume"]
      : [],
    ...hac.interface
      ? [
        "hardware.interface is ignored: the workload is in its node's network; open ports with --ports or --publish",
      ]
      : [],
  ];
}

function checkRange(key: string, value: number | undefined, max: number): void {
  if (value !== undefined && (value < 1 || value > max)) throw new Error(`${key} is ${value} (1 to ${max})`);
}
