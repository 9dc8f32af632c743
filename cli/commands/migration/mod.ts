/**
 * Migrates Compose projects from Docker into the cluster and back, and keeps Docker and the cluster from
 * running the same project. The migration calls the steps of `up` in ../apps/steps/. In the other direction,
 * only ../apps/docker.ts loads this file, to_docker/mod.ts and coexistence/mod.ts.
 *
 * - from_docker/: `up --from-docker`. Start with from_docker/migrate.ts.
 * - to_docker/: `down --to-docker`.
 * - coexistence/: what a plain `up` and `run` check on a machine that has Docker.
 * - label_routes.ts: finds the routes that a reverse proxy loses, in either direction.
 * - recovery.ts: rolls back or completes a migration that has failed or was interrupted.
 *
 * ../apps/docker_engine/ calls Docker, and blocks projects in it. See docs/explanations/applications.md.
 */

export { migrateFromDocker } from "./from_docker/migrate.ts";
export { recovery } from "./recovery.ts";
