import type { Log } from "../../runtime/lib/log.ts";
import type { AgentConfig } from "../config.ts";
import type { Candidate } from "../policy/candidates.ts";
import { PolicyGate } from "./gate.ts";
import type { PolicyObservation } from "./observation.ts";
import { PolicyStore } from "./store.ts";

/** Placement policies of a running node: the store that loads them from files, and the gate that enforces them. */
export interface NodePolicies extends AsyncDisposable {
  readonly store: PolicyStore;
  readonly gate: PolicyGate;
}

/** Options for {@linkcode openPolicies}. */
export interface NodePoliciesOptions {
  nodeId: string;
  /** Returns all known nodes, including this one. */
  candidates: () => readonly Candidate[];
  log: Log;
  observe: (observation: PolicyObservation) => void;
  /** Registers a listener for reload requests. Returns a function that removes it. */
  onReload?: (listener: () => void) => () => void;
}

/** Loads the cluster's policy, and reloads it when its file changes. Throws `invalid` if the file is invalid. */
export async function openPolicies(
  config: Pick<AgentConfig, "clusterPolicyFile" | "policyDir" | "dataDir">,
  options: NodePoliciesOptions,
): Promise<NodePolicies> {
  const { nodeId, candidates, log, observe } = options;
  await using stack = new AsyncDisposableStack();
  const store = stack.use(
    new PolicyStore({
      clusterPolicyFile: config.clusterPolicyFile,
      policyDir: config.policyDir ?? `${config.dataDir}/policies`,
      log,
      nowMs: Date.now,
      setTimer(callback, delayMs) {
        const timer = setTimeout(callback, delayMs);
        return () => clearTimeout(timer);
      },
      observe,
    }),
  );
  await store.start();
  const stopReloads = options.onReload?.(() => void store.reload());
  if (stopReloads !== undefined) stack.defer(stopReloads);
  const gate = new PolicyGate({
    store,
    nodeId,
    candidates,
    log,
    elapsedMs: () => performance.now(),
    observe,
  });
  const owned = stack.move();
  return { store, gate, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}
