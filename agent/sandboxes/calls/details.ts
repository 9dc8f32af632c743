/** What a node tells about its sandboxes. */

import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClaimSettings } from "../pools/claim_files.ts";
import { deadlineMs, isPaused, type Sandbox } from "../pools/sandboxes.ts";
import { sandboxId } from "./ids.ts";

export interface Listed {
  /** The id that clients use. */
  id: string;
  pool: string;
  claimedAtMs: number;
  isPaused: boolean;
  /** Name of the API token that has claimed the sandbox. */
  tokenName: string;
}

export interface Details {
  sandbox: Listed;
  /** Without the variables. */
  settings: ClaimSettings;
  /** 0 while the sandbox is paused. */
  expiresAtMs: number;
  milliCpus: number;
  memoryBytes: number;
  diskBytes: number;
}

export function listedOf(sandbox: Sandbox): Listed {
  const { pool, claim: { claimedAtMs, tokenName } } = sandbox;
  return { id: sandboxId(sandbox), pool, claimedAtMs, isPaused: isPaused(sandbox), tokenName };
}

export function detailsOf(sandbox: Sandbox): Details {
  const { claim: { metadata, e2b, egress }, workload: { spec } } = sandbox;
  const { milliCpus, memoryBytes, diskBytes = 0 } = spec;
  const expiresAtMs = deadlineMs(sandbox) ?? 0;
  const settings = { metadata, e2b, egress };
  return { sandbox: listedOf(sandbox), settings, expiresAtMs, milliCpus, memoryBytes, diskBytes };
}

/** Returns the details in another node's response, whose type cannot say that they are complete. */
export function complete(response: Partial<Details>): Details {
  if (response.sandbox && response.settings) return response as Details;
  throw cannot("describe a sandbox", "failed", "its node has sent an incomplete response");
}

/** Returns settings without the fields that protobuf adds to a message, so that they can be stored as JSON. */
export function plainSettings({ metadata, env, e2b, egress }: ClaimSettings): ClaimSettings {
  return {
    metadata,
    env,
    e2b: e2b &&
      {
        trafficToken: e2b.trafficToken,
        autoPause: e2b.autoPause,
        autoResume: e2b.autoResume,
        lifeMs: e2b.lifeMs,
      },
    egress: egress && { allow: egress.allow, deny: egress.deny },
  };
}
