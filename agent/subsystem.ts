import type { Registry } from "prom-client";
import type { Log } from "../runtime/lib/log.ts";
import type { AgentConfig } from "./config.ts";
import type { Feature } from "./rpc/mod.ts";
import type { NodeSettings } from "./settings/mod.ts";

/**
 * What the node passes to every subsystem. A subsystem's dependencies on other subsystems are in its own
 * options.
 */
export interface NodeContext {
  config: AgentConfig;
  settings: NodeSettings;
  nodeId: string;
  /** Version of the agent. */
  version: string;
  /**
   * Time at which the node started, before it restarted any workload, in milliseconds since the Unix epoch.
   */
  startedMs: number;
  /**
   * Owns everything that a subsystem opens. All subsystems share this stack, because their parts must close
   * in the reverse order of the whole startup.
   */
  stack: FeatureStack;
  registry: Registry;
  log: Log;
}

/** A disposable stack that also keeps a list of the features that were added to it. */
export class FeatureStack extends AsyncDisposableStack {
  /** The features, in the order in which they were opened. */
  readonly features: Feature[] = [];

  /** Adds a feature to the stack, like `use`. The node also starts the feature and serves its API calls. */
  add<F extends Feature>(feature: F): F {
    this.features.push(feature);
    this.defer(() => feature[Symbol.asyncDispose]?.());
    return feature;
  }
}

/** Returns a part of the node that opens later than its caller. Throws if the part is absent, which would be a bug. */
export function requireOpen<T>(part: T | undefined, name: string): T {
  if (part === undefined) throw new Error(`Cannot use the node's ${name} this early in its start`);
  return part;
}
