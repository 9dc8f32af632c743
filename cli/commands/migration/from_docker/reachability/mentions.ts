/** Finds the places in which a service's settings and files name this machine. Proxies often keep their upstreams in a volume. */

import type { Service } from "../../../../../proto/gen/hypercore/v1/app_pb.ts";
import { openPath } from "../../../../compose/project_path.ts";

/** Maximum number of files and directories that are opened for one mount. Those nearest to its root come first. */
export const MAX_SEARCHED_ENTRIES = 1_000;
/** Maximum number of them in one directory, so that a directory with uploads does not hide the others. */
const MAX_ENTRIES_PER_DIRECTORY = 200;
/** Maximum size of a file that is searched, and of all such files of one mount, bytes. */
export const MAX_SEARCHED_FILE_BYTES = 1 << 20;
export const MAX_SEARCHED_BYTES = 16 << 20;
/** Directories with many files and no settings. */
const SKIPPED = [".git", "node_modules"];
/** Matches a port that is configured apart from its host, such as `DB_PORT=5432` or `"port": 5432`. */
const SEPARATE_PORT = /port\W{1,6}(\d{1,5})\b/gi;

/** A text that a service reads. */
export interface Setting {
  /** Where the user finds the text, such as "the variable DB_HOST of web", or a path. */
  place: string;
  text: string;
}

/** An address or name of this machine in a setting. */
export interface Mention {
  place: string;
  host: string;
  /** The port that follows the host, or else all ports that are configured apart from a host. */
  ports: number[];
  /** Whether a port follows the host. */
  isExact: boolean;
}

/** Returns the variables, the command, the name servers and the hosts entries of a service. */
export function settingsOf({ name, template }: Service): Setting[] {
  const { env, entrypoint, args, dns, extraHosts } = template!;
  return [
    ...env.map((text) => ({ place: `the variable ${text.split("=", 1)[0]} of ${name}`, text })),
    { place: `the command of ${name}`, text: [...entrypoint, ...args].join(" ") },
    { place: `the key dns of ${name}`, text: dns.map((address) => `${address}:53`).join(" ") },
    { place: `the key extra_hosts of ${name}`, text: extraHosts.join(" ") },
  ];
}

/** Returns the mentions of `hosts` in settings that belong together, so that one can have the host and another the port. */
export function mentionsIn(settings: readonly Setting[], hosts: readonly string[]): Mention[] {
  if (hosts.length === 0) return [];
  const names = hosts.map((host) => RegExp.escape(host)).join("|");
  const pattern = new RegExp(`(?<![\\w.-])(${names})(?::(\\d+)|(?![\\w-]|\\.\\w))`, "g");
  const found = new Map<string, { place: string; host: string; port?: string }>();
  for (const { place, text } of settings) {
    for (const [whole, host, port] of text.matchAll(pattern)) {
      if (!found.has(whole)) found.set(whole, { place, host, port });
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

/** Returns the mentions of `hosts` in a file, or in the small files of a directory. `root` is a real path. Skips symbolic links, and what cannot be read. */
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
  return { text: new TextDecoder("latin1").decode(opened.read(MAX_SEARCHED_FILE_BYTES)) };
}

async function namesIn(directory: string, maxEntries: number): Promise<string[]> {
  const names: string[] = [];
  for await (const { name } of Deno.readDir(directory)) {
    if (names.length >= Math.min(maxEntries, MAX_ENTRIES_PER_DIRECTORY)) break;
    if (!SKIPPED.includes(name)) names.push(name);
  }
  return names;
}
