/**
 * Finds the places where a service's settings and files mention this machine. Files are searched too, because
 * reverse proxies often store their upstreams in a volume.
 */

import { decodeText } from "../../../../../runtime/lib/text_files/decode.ts";
import type { Service } from "../../../../../proto/gen/hypercore/v1/app_pb.ts";
import { openPath } from "../../../../../runtime/trees/resolved_paths.ts";

/** Maximum number of files and directories that are opened per mount. The search is breadth-first. */
export const MAX_SEARCHED_ENTRIES = 1_000;
/**
 * Maximum number of entries that are searched per directory, so that a directory full of uploads does not use
 * up the whole limit.
 */
const MAX_ENTRIES_PER_DIRECTORY = 200;
/** Maximum size of a searched file, in bytes. `MAX_SEARCHED_BYTES` limits the total per mount. */
export const MAX_SEARCHED_FILE_BYTES = 1 << 20;
export const MAX_SEARCHED_BYTES = 16 << 20;
/** Directories that are not searched, because they have many files and no configuration. */
const SKIPPED = [".git", "node_modules"];
/** Matches a port that is configured apart from its host, such as `DB_PORT=5432` or `"port": 5432`. */
const SEPARATE_PORT = /port\W{1,6}(\d{1,5})\b/gi;

/** A piece of a service's configuration: a variable, its command or a file's content. */
export interface Setting {
  /**
   * Where this piece of a service's configuration is found, for messages: a file's path, or a phrase such as
   * "the variable DB_HOST of web".
   */
  place: string;
  text: string;
}

/**
 * A place in a service's settings, such as an environment variable, that contains an address or host name of
 * this machine.
 */
export interface Mention {
  place: string;
  host: string;
  /**
   * The ports of this machine that the service's setting may refer to. If the setting has the form
   * `HOST:PORT`, this is that port. Otherwise it is all ports that the service's other settings configure,
   * such as `DB_PORT=5432`.
   */
  ports: number[];
  /** Whether the service's setting names this machine in the form `HOST:PORT`, so that the port is known. */
  isExact: boolean;
}

/** Returns the variables, the command, the name servers and the hosts entries of a service. */
export function settingsOf({ name, template }: Service): Setting[] {
  const { env, entrypoint, args, dns, extraHosts } = template;
  return [
    ...env.map((text) => ({ place: `the variable ${text.split("=", 1)[0]} of ${name}`, text })),
    { place: `the command of ${name}`, text: [...entrypoint, ...args].join(" ") },
    { place: `the key dns of ${name}`, text: dns.map((address) => `${address}:53`).join(" ") },
    { place: `the key extra_hosts of ${name}`, text: extraHosts.join(" ") },
  ];
}

/**
 * Finds mentions of `hosts` in a group of related settings. One setting may have the host, and another the
 * port.
 */
export function mentionsIn(settings: readonly Setting[], hosts: readonly string[]): Mention[] {
  if (hosts.length === 0) return [];
  const names = hosts.map((host) => RegExp.escape(host)).join("|");
  const pattern = new RegExp(`(?<![\\w.-])(${names})(?::(\\d+)|(?![\\w-]|\\.\\w))`, "g");
  const found = new Map<string, { place: string; host: string; port?: string }>();
  for (const { place, text } of settings) {
    for (const [whole, host, port] of text.matchAll(pattern)) {
      found.getOrInsert(whole, { place, host, port });
    }
  }
  if (found.size === 0) return [];
  const separate = new Set(
    settings.flatMap(({ text }) => Array.from(text.matchAll(SEPARATE_PORT), ([, port]) => Number(port))),
  );
  return Array.from(found.values(), ({ place, host, port }) => (
    { place, host, ports: port === undefined ? [...separate] : [Number(port)], isExact: port !== undefined }
  ));
}

/**
 * Finds mentions of `hosts` in a file, or in the small files of a directory tree. `root` must be free of
 * symbolic links. Skips links and unreadable files.
 */
export async function mentionsAt(root: string, hosts: readonly string[]): Promise<Mention[]> {
  const mentions: Mention[] = [];
  const paths = [root];
  let searchedBytes = 0;
  for (const path of paths) {
    if (searchedBytes >= MAX_SEARCHED_BYTES) break;
    const { text = "", names = [] } = await contentOf(path, MAX_SEARCHED_ENTRIES - paths.length).catch(
      (): Content => ({}),
    );
    paths.push(...names.map((name) => `${path}/${name}`));
    searchedBytes += text.length;
    mentions.push(...mentionsIn([{ place: path, text }], hosts));
  }
  return mentions;
}

/** The text of a small file, or the names in a directory. */
interface Content {
  text?: string;
  names?: string[];
}

async function contentOf(path: string, maxEntries: number): Promise<Content> {
  using opened = openPath({ realPath: path });
  const { isDirectory, isFile, size } = opened.stat;
  if (isDirectory) return { names: await namesIn(opened.path, maxEntries) };
  if (!isFile || size > MAX_SEARCHED_FILE_BYTES) return {};
  return { text: decodeText(opened.read(MAX_SEARCHED_FILE_BYTES)) };
}

async function namesIn(directory: string, maxEntries: number): Promise<string[]> {
  const names: string[] = [];
  for await (const { name } of Deno.readDir(directory)) {
    if (names.length >= Math.min(maxEntries, MAX_ENTRIES_PER_DIRECTORY)) break;
    if (!SKIPPED.includes(name)) names.push(name);
  }
  return names;
}
