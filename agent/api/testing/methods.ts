import type { DescMethod, DescService } from "@bufbuild/protobuf";

const GENERATED = new URL("../../../proto/gen/", import.meta.url);

/** Returns the methods of all services of the agent. */
export async function allMethods(): Promise<DescMethod[]> {
  const found = [];
  for (const directory of ["cluster/services/api", "hypercore/v1"]) {
    for (const file of Deno.readDirSync(new URL(`${directory}/`, GENERATED))) {
      const module = await import(new URL(`${directory}/${file.name}`, GENERATED).href);
      for (const value of Object.values<DescService | undefined>(module)) {
        if (value?.kind === "service") found.push(...value.methods);
      }
    }
  }
  return found;
}
