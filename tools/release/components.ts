/** Prints the components of the executable: name, version and licence of each, and then the texts of the libraries' licences. */

import { execFileSync } from "node:child_process";

/** The modules that tools/build.sh bundles. */
const ENTRY_POINTS = [
  "main.ts",
  "agent/proxy/workers/worker.ts",
  "agent/api/dashboard/mod.tsx",
  "agent/api/dashboard/emulator.ts",
];

/** Part of the output of `deno info --json`. */
interface ModuleGraph {
  modules: { npmPackage?: string }[];
  npmPackages: Record<string, { name: string; dependencies: string[]; localPath: string }>;
}

const libraries = [...new Set(ENTRY_POINTS.flatMap(libraryDirectories))].sort().map(readLibrary);
console.log([
  "Components of Hypercore's executable: its runtime, and its libraries from npm with their dependencies.",
  "Deno's own components are listed in the Cargo.lock of its release.",
  "",
  `deno ${Deno.version.deno} MIT`,
  `v8 ${Deno.version.v8} BSD-3-Clause`,
  ...libraries.map(({ title }) => title),
  ...libraries.flatMap(({ title, notices }) => notices.map((text) => `\n== ${title} ==\n\n${text}`)),
].join("\n"));

/** Returns the folders of the packages that a module depends on, except those with types. */
function libraryDirectories(entryPoint: string): string[] {
  const { modules, npmPackages }: ModuleGraph = JSON.parse(
    execFileSync(Deno.execPath(), ["info", "--quiet", "--json", "--frozen", entryPoint], {
      encoding: "utf8",
      maxBuffer: Infinity,
    }),
  );
  const hasCode = (id: string) => !id.startsWith("@types/");
  const ids = new Set(modules.flatMap(({ npmPackage }) => npmPackage ?? []).filter(hasCode));
  for (const id of ids) for (const other of npmPackages[id].dependencies.filter(hasCode)) ids.add(other);
  return [...ids].map((id) => npmPackages[id].localPath);
}

function readLibrary(directory: string): { title: string; notices: string[] } {
  const read = (file: string) => Deno.readTextFileSync(`${directory}/${file}`).trim();
  const { name, version, license } = JSON.parse(read("package.json"));
  if (typeof license !== "string") throw new Error(`Cannot list "${name}": it names no licence`);
  const files = [...Deno.readDirSync(directory)].map((entry) => entry.name).sort();
  return {
    title: `${name} ${version} ${license}`,
    notices: files.filter((file) => /^(licen[cs]e|notice)/i.test(file)).map(read),
  };
}
