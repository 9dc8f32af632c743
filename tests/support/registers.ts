import { parse } from "yaml";
import { readDocument } from "./documents.ts";

/** Returns the entries of a register: a YAML file with one list per subject. All its scalars are strings. */
export function readRegister<Entry>(path: string): Entry[] {
  const subjects: Record<string, Entry[]> = parse(readDocument(path), { schema: "failsafe" });
  return Object.values(subjects).flat();
}
