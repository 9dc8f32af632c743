/** A Compose file. Each service runs the probe; `probe` has its variables (see probe.sh) without their prefix. */
export interface ComposeFile {
  services: Record<string, Service>;
  [key: string]: unknown;
}

export interface Service {
  probe?: Partial<Record<"START" | "STOP" | "PATHS" | "PORT" | "PEERS", string>>;
  environment?: Record<string, unknown>;
  [key: string]: unknown;
}

/** What the owner of an application does, in this order. The services are observed after each step. */
export interface Step {
  /** Version of the image to which its tag moves in the registry. */
  push?: number;
  compose?: ComposeFile;
  /** Contents by their paths from the project's folder. `../node` is a folder of the node, `$NODE` in the Compose file. */
  files?: Record<string, string>;
  /** Service whose main process is killed without the engine. */
  crash?: string;
  /** Arguments of both `docker compose` and `hypercore`, separated by spaces. The target of `cp` is `$COPY`. */
  command?: string;
}

/** The life of an application, which is removed afterwards. */
export interface Scenario {
  /** Name of the project and of its image. */
  name: string;
  /** Whether the image declares a volume. */
  hasVolume?: boolean;
  /** Ports of the node to request after each step. */
  ports?: readonly number[];
  steps: readonly Step[];
}

/** Returns the text of a Compose file. */
export function composeText(file: ComposeFile, image: string): string {
  const services = Object.entries(file.services).map(([name, { probe, environment, ...keys }]) => {
    const variables = Object.entries({ NAME: name, ...probe }).map(([key, text]) => [`PROBE_${key}`, text]);
    return [name, { image, ...keys, environment: { ...environment, ...Object.fromEntries(variables) } }];
  });
  return JSON.stringify({ ...file, services: Object.fromEntries(services) }, null, 2);
}

/** Returns a step's number, from 1, and what it does. */
export function titleOf({ command, crash }: Step, index: number): string {
  return `${index + 1}. ${command ?? (crash === undefined ? "edit" : `crash of ${crash}`)}`;
}
