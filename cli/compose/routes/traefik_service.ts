import { entriesOf, entryOf, itemsOf, textsOf, type Value } from "../value.ts";
import { isTrue, listOf, text } from "./labels.ts";

/** Usual names of Traefik's entry points for the ports 80 and 443. Another one may be private. */
const PUBLIC_ENTRY_POINTS = ["web", "websecure", "web-secure", "http", "https"];

/** What the owner of a Compose file must do about Traefik's own service. */
export const WITHOUT_TRAEFIK =
  "every node does Traefik's work, so add `profiles: [traefik]` to this service and remove it from any depends_on. " +
  "It then does not start, and its labels and flags still count; protections in its configuration files do not, so read the warnings of --dry-run";

/** Reports whether a service of a Compose file is Traefik itself. */
export function isTraefik(section: Value): boolean {
  const image = section.kind === "mapping" ? entryOf(section, "image") : undefined;
  return image?.kind === "scalar" && isTraefikImage(text(image));
}

export function isTraefikImage(imageRef: string): boolean {
  return /(^|\/)traefik([:@]|$)/.test(imageRef);
}

/** The static configuration of Traefik, as far as the flags and variables of its service show it. */
export class TraefikSettings {
  /** By their names as flags, in lower case. */
  readonly #values = new Map<string, string>();
  readonly #ports: readonly Value[];

  /** `sections` are the services that run Traefik; there may be none. */
  constructor(sections: readonly Value[]) {
    for (const section of sections) {
      for (const [name, value] of entriesOf(entryOf(section, "environment"))) {
        if (/^TRAEFIK_/.test(name)) {
          this.#values.set(name.toLowerCase().split("_").slice(1).join("."), text(value));
        }
      }
      const command = entryOf(section, "command");
      const flags = (command === undefined ? [] : textsOf(command)).join(" ");
      for (const [, name, value] of flags.matchAll(/--([\w.-]+)(?:\[\d+\])?[= ]+["']?(?!-)([^\s"']+)/g)) {
        const key = name.toLowerCase();
        const before = key.endsWith(".middlewares") && this.#values.get(key);
        this.#values.set(key, before ? `${before},${value}` : value);
      }
    }
    this.#ports = sections.flatMap((section) => itemsOf(entryOf(section, "ports")));
  }

  /** Whether services without the label `traefik.enable` are served. */
  get exposesByDefault(): boolean {
    return ["docker", "swarm"].every((name) =>
      isTrue(this.#values.get(`providers.${name}.exposedbydefault`) ?? "true")
    );
  }

  /** Names of all entry points. */
  get entryPoints(): string[] {
    const names = [...this.#values.keys()].flatMap((key) => /^entrypoints\.([^.]+)/.exec(key)?.[1] ?? []);
    return names.length > 0 ? [...new Set(names)] : PUBLIC_ENTRY_POINTS;
  }

  /** Reports whether an entry point is known to serve everybody. */
  isPublic(entryPoint: string): boolean {
    const address = this.#values.get(`entrypoints.${entryPoint}.address`);
    if (address === undefined) return PUBLIC_ENTRY_POINTS.includes(entryPoint);
    const port = /^(?:0\.0\.0\.0|\[::\])?:(\d+)(\/tcp)?$/.exec(address)?.[1];
    const mappings = this.#ports.map(mappingOf).filter(({ target }) => target === port);
    if (port === undefined || (mappings.length > 0 && mappings.every(({ isBound }) => isBound))) return false;
    return PUBLIC_ENTRY_POINTS.includes(entryPoint) ||
      mappings.some(({ published }) => ["80", "443"].includes(published));
  }

  /** Reports whether an entry point is set to use TLS for routers that do not ask for it. */
  addsTls(entryPoint: string): boolean {
    const prefix = `entrypoints.${entryPoint}.http.tls`;
    return this.#values.entries().some(([key, value]) => key.startsWith(prefix) && value !== "false");
  }

  /** Reports whether all routers of an entry point take requests by HTTPS; undefined if that is unknown. */
  isTls(entryPoint: string): boolean | undefined {
    if (this.addsTls(entryPoint) || /(?<!in|un)secure|https/.test(entryPoint)) return true;
    const address = this.#values.get(`entrypoints.${entryPoint}.address`) ?? "";
    return PUBLIC_ENTRY_POINTS.includes(entryPoint) || /:80(\/tcp)?$/.test(address) ? false : undefined;
  }

  /** Returns the middlewares that precede those of each router of an entry point. */
  middlewaresOf(entryPoint: string): string[] {
    return listOf(this.#values.get(`entrypoints.${entryPoint}.http.middlewares`));
  }

  /** Reports whether an entry point has TLS options, which may demand certificates of clients. */
  hasTlsOptions(entryPoint: string): boolean {
    return this.#values.has(`entrypoints.${entryPoint}.http.tls.options`);
  }
}

/** Reads an item of `ports`. It `isBound` if it is open on only one address of the host. */
function mappingOf(item: Value): { target: string; published: string; isBound: boolean } {
  const [target = "", published = "", ...address] = item.kind === "mapping"
    ? ["target", "published", "host_ip"].map((key) => text(entryOf(item, key)))
    : text(item).replace(/\/tcp$/, "").split(":").reverse();
  return { target, published, isBound: !/^(|0\.0\.0\.0|\]::\[|::)$/.test(address.join(":")) };
}
