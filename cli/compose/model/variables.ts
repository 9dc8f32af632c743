import { isOwnVariable } from "../../own_variables.ts";
import type { Reaches } from "../reaches.ts";

/** Variables of the environment that only tell where the project is. */
const OF_PROJECT = ["PWD", "COMPOSE_PROJECT_NAME"];

/** The user's environment, and the records of how the Compose files use it. */
export interface UserEnvironment {
  values: ReadonlyMap<string, string>;
  reaches: Reaches;
  /** Names of Hypercore's own variables that were asked for. */
  withheld: Set<string>;
}

/** The variables that Compose files can use: those of the user's environment, and those of variable files. */
export class Variables {
  readonly #environment: UserEnvironment;
  readonly #values: ReadonlyMap<string, string>;

  constructor(environment: UserEnvironment, values = environment.values) {
    this.#environment = environment;
    this.#values = values;
  }

  /**
   * Returns the value of a variable for `user`, a key or a file. Records it as a reach if the value is from the user's environment.
   * Hypercore's own variables are never set.
   */
  get(name: string, user: string): string | undefined {
    const { values, reaches, withheld } = this.#environment;
    if (isOwnVariable(name)) {
      withheld.add(name);
      return undefined;
    }
    if (values.has(name) && !OF_PROJECT.includes(name)) reaches.add("variable", name, user);
    return this.#values.get(name);
  }

  /** Returns a variable that configures how the files are read. Its value is not passed to a service. */
  setting(name: `COMPOSE_${string}` | "HOME"): string | undefined {
    return this.#values.get(name);
  }

  /** Returns these variables, with `defaults` for those that are not set. */
  withDefaults(defaults: ReadonlyMap<string, string>): Variables {
    return new Variables(this.#environment, new Map([...defaults, ...this.#values]));
  }

  withProjectName(name: string): Variables {
    return new Variables(this.#environment, new Map([...this.#values, ["COMPOSE_PROJECT_NAME", name]]));
  }

  /** Names of Hypercore's own variables that the files have asked for. */
  get withheld(): string[] {
    return [...this.#environment.withheld];
  }
}
