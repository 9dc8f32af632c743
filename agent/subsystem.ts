import type { Registry } from "prom-client";
import type { Log } from "../runtime/lib/log.ts";
import type { AgentConfig } from "./config.ts";
import type { Feature } from "./rpc/mod.ts";
import type { NodeSettings } from "./settings/mod.ts";

/** What every wing gets from its node. What a wing needs from other wings is in its own options. */
export interface NodeContext {
  config: AgentConfig;
  settings: NodeSettings;
  nodeId: string;
  /** Version of the agent. */
  version: string;
  /** Start of the node, before it restarts any workload; milliseconds since the epoch. */
  startedMs: number;
  /** Takes all that a wing opens. The wings share it, because their parts must close in the reverse order of the whole start. */
  stack: FeatureStack;
  registry: Registry;
  log: Log;
}

/** A stack of resources that also lists the features among them. */
export class FeatureStack extends AsyncDisposableStack {
  /** In the order of their opening. */
  readonly features: Feature[] = [];

  /** Like `use`, and the node also starts the feature and serves its calls. */
  add<F extends Feature>(feature: F): F {
    this.features.push(feature);
    this.defer(() => feature[Symbol.asyncDispose]?.());
    return feature;
  }
}
