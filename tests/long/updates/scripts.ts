/** Parts of the shell scripts that the tests of upgrades run on an `OldCluster`. */

import { UPLOADS } from "../../e2e/site/machines.ts";

/**
 * Lists the files of the data directory `$0` with their times of change. Leaves out the locks, which have the agent's pid, and what
 * containerd and the workloads write without an agent.
 */
export const LIST_FILES = /* sh */ `cd "$0" || exit
find . '(' -path ./agent.lock -o -path './containerd.sock.*.lock' -o -path ./containerd -o -path ./logs -o -path './volumes/*/*' ')' -prune -o \
  -type d -print -o -printf '%p %s %C@\n'`;

/** Runs its arguments while `systemctl` reports a stopped agent, and fails to do anything else. */
export const WHILE_STOPPED = /* sh */ `bin=$(mktemp --directory)
printf '#!/bin/sh\n[ "$1" = show ] && echo ActiveState=inactive\n' >"$bin/systemctl"
chmod +x "$bin/systemctl"
trap 'rm -r "$bin"' EXIT
PATH=$bin:/usr/local/bin:/usr/bin:$PATH "$@"`;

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
