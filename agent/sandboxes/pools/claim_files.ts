import { readdirSync } from "node:fs";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { makeDirectory, unlessMissing, writeAtomically } from "../../../runtime/lib/files.ts";
import { excerpt } from "../../../runtime/lib/text.ts";
import { DEFAULT_LIFE_MS, MAX_LIFE_MS } from "../../scheduling/pools/pool_request.ts";
import { inRange } from "../../spec/invalid.ts";

/** Maximum size of a claim's metadata and variables together, as JSON, in bytes. */
export const MAX_CLAIM_BYTES = 65_536;

/** Who has a sandbox, and until when. Times are in milliseconds since the epoch. */
export interface Claim {
  tokenName: string;
  /** The random part of the id that the client gets. It is never published. */
  secret: string;
  claimedAtMs: number;
  /** The deadline at the claim. It never changes; `deadlineMs` in sandboxes.ts returns the present one. */
  expiresAtMs: number;
  metadata: Record<string, string>;
  /** Variables for each command. They are as secret as those of any workload. */
  env: Record<string, string>;
  /** Absent for a claim through /v1. */
  e2b?: {
    /** The token that a request to a preview needs. Empty if previews are public. */
    trafficToken: string;
    autoPause: boolean;
    autoResume: boolean;
    /** The life after an automatic resume, in milliseconds. */
    lifeMs: number;
  };
  /** Addresses, ranges and domains that tighten the pool's network. An entry of `allow` prevails over one of `deny`. */
  egress?: { allow: string[]; deny: string[] };
}

/** What a client can choose for its sandbox. */
export type ClaimSettings = Partial<Pick<Claim, "metadata" | "env" | "e2b" | "egress">>;

export interface ClaimRequest extends Pick<Claim, "tokenName" | "secret">, ClaimSettings {
  /** Time from the claim to the sandbox's removal; five minutes by default. */
  lifeMs?: number;
}

/** Throws `invalid` unless a sandbox may live this long, in milliseconds. */
export function checkLife(lifeMs: number): void {
  inRange(lifeMs, { field: "life", min: 1, max: MAX_LIFE_MS, unit: "ms" });
}

/** Throws `invalid` if a request exceeds a limit. */
export function checkClaim({ lifeMs = DEFAULT_LIFE_MS, metadata, env }: ClaimRequest): void {
  checkLife(lifeMs);
  for (const [name, value] of Object.entries(env ?? {})) {
    if (/^[^=\0]+$/.test(name) && !value.includes("\0")) continue;
    const reason = `its variable "${excerpt(name, 64)}" needs a name without "=", and no NUL character`;
    throw cannot("claim a sandbox", "invalid", reason);
  }
  if (new TextEncoder().encode(JSON.stringify([metadata, env])).length <= MAX_CLAIM_BYTES) return;
  throw cannot("claim a sandbox", "invalid", `its metadata and variables exceed ${MAX_CLAIM_BYTES} bytes`);
}

export function newClaim(request: ClaimRequest, nowMs: number): Claim {
  const { lifeMs = DEFAULT_LIFE_MS, metadata = {}, env = {}, ...rest } = request;
  return { ...rest, claimedAtMs: nowMs, expiresAtMs: nowMs + lifeMs, metadata, env };
}

/**
 * Stores each claim in a file that is named after the workload's id. The files in the state directory outlive the agent,
 * and are not synced. Only a sandbox that has been paused outlives a boot, so its claim has a copy in the data directory.
 */
export class ClaimFiles {
  readonly #dir: string;
  readonly #keptDir: string;

  constructor({ stateDir, dataDir }: { stateDir: string; dataDir: string }) {
    this.#dir = `${stateDir}/claims`;
    this.#keptDir = `${dataDir}/kept-claims`;
  }

  /**
   * Returns the claims by workload id. A file that a killed agent has left incomplete has no claim. Throws if a
   * file cannot be read, because a sandbox without a claim is removed.
   */
  load(): Map<string, Claim | undefined> {
    Deno.mkdirSync(this.#dir, { recursive: true, mode: 0o700 });
    return new Map([this.#dir, this.#keptDir].flatMap((dir) => {
      const names = unlessMissing(() => readdirSync(dir)) ?? [];
      return names.map((name) => [name, this.#read(`${dir}/${name}`)] as const);
    }));
  }

  write(id: string, claim: Claim): void {
    Deno.writeTextFileSync(`${this.#dir}/${id}`, JSON.stringify(claim), { mode: 0o600 });
  }

  /** Stores a copy of a claim that outlives a power cut. */
  async keep(id: string, claim: Claim): Promise<void> {
    try {
      await makeDirectory(this.#keptDir, { mode: 0o700 });
      await writeAtomically(`${this.#keptDir}/${id}`, JSON.stringify(claim));
    } catch (cause) {
      throw cannot(`store the claim of sandbox "${id}"`, "failed", reasonOf(cause), { cause });
    }
  }

  remove(id: string): void {
    for (const dir of [this.#keptDir, this.#dir]) unlessMissing(() => Deno.removeSync(`${dir}/${id}`));
  }

  #read(path: string): Claim | undefined {
    const text = this.#text(path);
    try {
      const claim: Claim = JSON.parse(text);
      return [claim.claimedAtMs, claim.expiresAtMs].every(Number.isSafeInteger) ? claim : undefined;
    } catch {
      return undefined;
    }
  }

  #text(path: string): string {
    try {
      return Deno.readTextFileSync(path);
    } catch (cause) {
      const reason = `${reasonOf(cause)}; start the agent again, or delete the file to give up its sandbox`;
      throw cannot(`read claim file "${path}"`, "failed", reason, { cause });
    }
  }
}
