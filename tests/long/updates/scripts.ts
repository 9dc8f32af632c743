/** Parts of the shell scripts that the tests of upgrades run on an `OldCluster`. */

import { UPLOADS } from "../../e2e/site/machines.ts";

/** Returns a script that writes a project's Compose file, and changes to the project's directory. */
export function project(name: string, compose: string | object): string {
  const text = typeof compose === "string" ? compose : JSON.stringify(compose);
  return `mkdir -p ${name}; cat >${name}/compose.yaml <<'END'\n${text}\nEND\ncd ${name}`;
}

export function placedOn(node: string): object {
  return { placement: { constraints: [`node.hostname == ${node}`] } };
}

/** Returns a script that stores a word in both volumes of the site. */
export function mark(word: string): string {
  const sql = `drop table if exists mark; create table mark as select '${word}' as text`;
  return `echo ${word} >${UPLOADS}/mark; hypercore exec site/db psql -qc "${sql}"`;
}

/** Returns the first time in the output of a command about backups. */
export function timeIn(output: string): string {
  return /\d{4}-\d\d-\d\dT[\d:.]+Z/.exec(output)![0];
}
