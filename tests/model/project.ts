/** The Compose file of the model-based test. */
import { type Definition, type Role, ROLES, type Setup } from "./model.ts";

/** What tells the projects on one cluster apart. */
export interface Identity {
  name: string;
  /** The first of four published ports. */
  firstPort: number;
}

/** What makes `db` fail. The failing image migrates the data first. */
export type Mistake = "image" | "setting";

/** Returns the Compose file, on one line. */
export function composeFile(
  definition: Definition,
  { identity, setup, mistake }: { identity: Identity; setup: Setup; mistake?: Mistake },
): string {
  const file = setup === "copied-file" ? "/rows" : "";
  const version = mistake === "image" ? 3 : definition.version;
  const service = (role: Role, mount: string) => ({
    image: `ledger:${role === "db" ? version : 1}`,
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
      environment: { EDITS: `${definition.edits}`, ...mistake === "setting" && { FAIL: "1" } },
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
