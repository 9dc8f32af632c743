/**
 * In an update, a service's data is its writable mounts and the recognized databases that it depends on. A new
 * image may migrate that data, so old images stop first, unless the owner lets the versions run side by side.
 * See docs/reference/compose.md.
 *
 * @module
 */

import type { AppRevision } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { imageOf, isRecorded, type RunImage } from "./image_versions.ts";
import { allDependencies } from "./releases.ts";

/** The revision that a rollout replaces, and the one that it rolls out. */
export interface Update {
  serving: AppRevision | undefined;
  target: AppRevision;
}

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

/** Returns the databases of the desired revision that a service depends on, before or after the update. */
export function databasesIn({ target, serving }: Update, name: string): string[] {
  const before = { services: serving?.services ?? [], databases: target.databases };
  return [...new Set([...databasesOf(target, name), ...databasesOf(before, name)])];
}

/** Reports whether `order: start-first` applies to a service in a revision's rollout. */
export function runsSideBySide({ sideBySide }: Pick<AppRevision, "sideBySide">, name: string): boolean {
  return sideBySide.includes(name);
}

/**
 * Returns the databases on which no new image may start while a service still runs `image`. That is none if the
 * service keeps its image. Databases never wait for each other, so that a primary and its standby take turns.
 */
export function databasesToLeave(image: RunImage, { serving, target }: Update): string[] {
  const { service: name } = image;
  if (target.databases.length === 0 || target.databases.includes(name)) return [];
  if (runsSideBySide(target, name) || hasImage(target, image)) return [];
  return databasesIn({ serving, target }, name);
}

/** Returns the databases that all serving replicas of a service must leave, which they then do together. */
export function databasesLeftBy(name: string, update: Update): string[] {
  const old = update.serving?.services.find(({ service }) => service.name === name)?.service;
  return old === undefined ? [] : databasesToLeave(imageOf(name, old.template), update);
}

/**
 * Reports whether the image `old` must stop before the image `next` starts, because they have a database in
 * common. An image that is already serving migrates nothing, unless an abandoned rollout has started `old`.
 */
export function conflictsOnDatabase([old, next]: readonly [RunImage, RunImage], update: Update): boolean {
  const { serving, target } = update;
  const left = databasesToLeave(old, update);
  if (left.length === 0 || (hasImage(serving, next) && hasImage(serving, old))) return false;
  return [next.service, ...databasesOf(target, next.service)].some((name) => left.includes(name));
}

function hasImage(revision: AppRevision | undefined, image: RunImage): boolean {
  return isRecorded(
    image,
    revision?.services.map(({ service }) => imageOf(service.name, service.template)) ?? [],
  );
}
