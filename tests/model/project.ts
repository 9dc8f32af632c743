/** The Compose file of the model-based test. */
import { type Definition, type Role, ROLES, type Setup } from "./model.ts";

/** What tells the projects on one cluster apart. */
export interface Identity {
  name: string;
  /** The first of four published ports. */
  firstPort: number;
}

/** What makes a release fail: a setting of `db`, or a version of ledger.c for one service. */
export type Mistake = "setting" | { role: Role; version: 3 | 4 | 5 };

/** Returns the name of an image. Together with PGDATA, the name makes Hypercore recognize `db` as a database. */
export function imageOf(version: number): string {
  return `postgres-ledger:${version}`;
}

/** Returns the Compose file, on one line. */
export function composeFile(
  definition: Definition,
  { identity, setup, mistake }: { identity: Identity; setup: Setup; mistake?: Mistake },
): string {
  const file = setup === "copied-file" ? "/rows" : "";
  const broken = mistake === "setting" ? undefined : mistake;
  const service = (role: Role, mount: string) => ({
    image: imageOf(role === broken?.role ? broken.version : role === "db" ? definition.version : 1),
    ...role === broken?.role && role !== "db" && { depends_on: ["db"] },
    command: ["serve", `${identity.name}/${role}`],
    ports: [`${portOf(role, identity, definition)}:8080`],
    volumes: [mount],
    restart: "unless-stopped",
    healthcheck: {
      test: ["CMD", "/ledger", "check"],
      start_period: "1m",
      start_interval: "200ms",
      interval: "1h",
    },
  });
  const services = {
    db: {
      ...service("db", "data:/data"),
      environment: {
        PGDATA: "/data",
        EDITS: `${definition.edits}`,
        ...mistake === "setting" && { FAIL: "1" },
      },
    },
    [webServiceOf(definition)]: service(
      "web",
      `./${directoryOf(definition)}${file}:/data${file}`,
    ),
    mail: { ...service("mail", "mail:/data"), profiles: ["mail"] },
  };
  return JSON.stringify({ services, volumes: { data: {}, mail: {} } });
}

/** Returns the name of the service with the role `web`. */
export function webServiceOf({ isServiceRenamed }: Definition): string {
  return isServiceRenamed ? "front" : "web";
}

/** Returns the name of the writable directory. */
export function directoryOf({ isDirectoryRenamed }: Definition): string {
  return isDirectoryRenamed ? "files" : "uploads";
}

/** A renamed service gets another port, so that only its data can make it wait for its predecessor. */
export function portOf(role: Role, { firstPort }: Identity, { isServiceRenamed }: Definition): number {
  return firstPort + (role === "web" && isServiceRenamed ? ROLES.length : ROLES.indexOf(role));
}
