/**
 * In an update, a service's data is its writable mounts and the recognized databases that it depends on. A new
 * image may migrate that data, so old images stop first, unless the owner lets the versions run side by side.
 * See docs/reference/compose.md.
 *
 * @module
 */

import type { AppRevision } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { allDependencies } from "./releases.ts";

/**
 * Returns the names of the databases that count as a service's data. Indirect dependencies count too, because
 * a service may name only its migration job or its connection pooler.
 */
export function databasesOf(
  { services, databases }: Pick<AppRevision, "services" | "databases">,
  name: string,
): string[] {
  if (databases.length === 0) return [];
  const needed = allDependencies(services.map(({ service }) => service!), name);
  return databases.filter((database) => needed.some(({ service }) => service === database));
}

/** Reports whether `order: start-first` applies to a service in a revision's rollout. */
export function runsSideBySide({ sideBySide }: Pick<AppRevision, "sideBySide">, name: string): boolean {
  return sideBySide.includes(name);
}
