import { Mutex } from "async-mutex";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { decodeText } from "../../../runtime/lib/text_files/decode.ts";
import { Changes } from "../../../runtime/lib/changes.ts";
import { MAX_CACHED_POLICIES, MAX_POLICY_BYTES, PolicyError } from "./policy.ts";
import type { PolicyObservation } from "./observation.ts";
import type { ParsedPolicy, PolicyParser } from "./parse.ts";

/** Interval for checking the cluster's policy file, milliseconds. inotify would miss changes on network file systems and behind symbolic links. */
export const POLICY_POLL_MS = 1_000;

export interface PolicyStoreOptions {
  /** Path of the file with the cluster's policy. Absent if the cluster has no policy. */
  clusterPolicyFile?: string;
  /** Directory with the policies that spawn requests can name: `NAME.json`. */
  policyDir: string;
  log: Log;
  /** Returns the current time, milliseconds since the epoch. */
  nowMs: () => number;
  /** Starts a timer; returns a function that cancels it. */
  setTimer: (callback: () => void, delayMs: number) => () => void;
  observe?: (observation: PolicyObservation) => void;
}

/** The cluster's policy in force. */
export interface LoadedPolicy extends ParsedPolicy {
  /** Path of the file. */
  source: string;
  loadedAtMs: number;
}

/**
 * Loads the policies of this node: the cluster's policy, and the policies that spawn requests name. The
 * cluster's policy is reloaded when the file changes. If the file becomes invalid or is removed, the last
 * valid policy stays in force, and the failure is logged and counted in a metric.
 */
export class PolicyStore implements AsyncDisposable {
  readonly #options: PolicyStoreOptions;
  /** Notified after each change of the cluster's policy. */
  readonly changes: Changes = new Changes();
  readonly #named = new Map<string, { stamp: string; parsed: ParsedPolicy }>();
  #parser?: Promise<PolicyParser>;
  #current?: LoadedPolicy;
  #reloadError = "";
  /** Fingerprint of the cluster's policy file when it was last read, for change detection; see {@linkcode stampOf}. */
  #stamp = "";
  #cancelTimer?: () => void;
  #isClosed = false;
  readonly #reading = new Mutex();

  constructor(options: PolicyStoreOptions) {
    this.#options = options;
  }

  /**
   * Reads the cluster's policy and starts watching the file. Throws {@linkcode PolicyError} if the policy is
   * invalid.
   */
  async start(): Promise<void> {
    const { clusterPolicyFile: file, log } = this.#options;
    if (file === undefined) return;
    this.#stamp = await stampOf(file);
    this.#current = await this.#read(file);
    const { policy: { name, mode, id }, notes } = this.#current;
    log.info("policy in force", { policy: name, mode, id, file });
    for (const note of notes) log.warn("the policy may not do what was intended", { file, note });
    this.#watch();
  }

  /** The cluster's policy, or undefined if there is none. */
  get current(): LoadedPolicy | undefined {
    return this.#current;
  }

  /** Error of the latest reload of the cluster's policy; empty if it succeeded. */
  get reloadError(): string {
    return this.#reloadError;
  }

  /** Reloads the cluster's policy. Returns false if that failed. */
  async reload(): Promise<boolean> {
    await this.#inTurn(() => this.#reload());
    return this.#reloadError === "";
  }

  /** Parses the policy in a spawn request. Throws {@linkcode PolicyError} if it is invalid. */
  async parse(text: string, source = "of the request"): Promise<ParsedPolicy> {
    return (await this.#loadParser()).parse(text, source);
  }

  /**
   * Returns the policy `NAME.json` in the policy directory. Throws `not-found` if the file does not exist, `invalid` for an invalid
   * name, and {@linkcode PolicyError} for an invalid policy.
   */
  async named(name: string): Promise<ParsedPolicy> {
    // Validate the policy's name again here, because it becomes part of a file path.
    if (!/^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$/.test(name) || name.includes("..")) {
      throw cannot(`use policy "${name.slice(0, 100)}"`, "invalid", "it is not a valid policy name");
    }
    const file = `${this.#options.policyDir}/${name}.json`;
    const stamp = await stampOf(file);
    if (stamp === "") throw cannot(`use policy "${name}"`, "not-found", `this node has no file "${file}"`);
    const known = this.#named.get(name);
    if (known?.stamp === stamp) return known.parsed;
    const parsed = await this.#read(file);
    if (this.#named.size >= MAX_CACHED_POLICIES) this.#named.clear();
    this.#named.set(name, { stamp, parsed });
    return parsed;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true;
    this.#cancelTimer?.();
    await this.#reading.waitForUnlock();
  }

  #watch(): void {
    if (this.#isClosed) return;
    this.#cancelTimer = this.#options.setTimer(() => {
      void this.#inTurn(async () => {
        if (await stampOf(this.#options.clusterPolicyFile!) !== this.#stamp) await this.#reload();
      }).then(() => this.#watch());
    }, POLICY_POLL_MS);
  }

  /** Runs `work` after all earlier reads of the policy file. Does not reject: unexpected errors are logged. */
  #inTurn(work: () => Promise<void>): Promise<void> {
    return this.#reading.runExclusive(work).catch((error) => {
      this.#options.log.error("cannot reload the policy", { error: String(error) });
    });
  }

  async #reload(): Promise<void> {
    const { clusterPolicyFile: file, log, observe } = this.#options;
    if (file === undefined) return;
    this.#stamp = await stampOf(file);
    const before = this.#current;
    try {
      this.#current = await this.#read(file);
    } catch (error) {
      this.#reloadError = reasonOf(error);
      observe?.({ kind: "reload", outcome: "failed" });
      log.error("the new policy is invalid, keeping the old one", {
        error: this.#reloadError,
        policy: before?.policy.name,
        id: before?.policy.id,
      });
      return;
    }
    this.#reloadError = "";
    observe?.({ kind: "reload", outcome: "ok" });
    const { policy: { name, mode, id }, notes } = this.#current;
    log.info("policy reloaded", { policy: name, mode, id, changed: id !== before?.policy.id });
    for (const note of notes) log.warn("the policy may not do what was intended", { file, note });
    if (id !== before?.policy.id) this.changes.notify();
  }

  async #read(file: string): Promise<LoadedPolicy> {
    const parser = await this.#loadParser();
    let bytes: Uint8Array;
    try {
      const { size } = await Deno.stat(file);
      // Reject an oversized policy file before reading it. If the file grows between this check and the read,
      // the parser rejects it.
      if (size > MAX_POLICY_BYTES) {
        throw new Error(`it has ${size} bytes, the limit is ${MAX_POLICY_BYTES}`);
      }
      bytes = await Deno.readFile(file);
    } catch (error) {
      const message = reasonOf(error);
      throw new PolicyError(file, [{ path: "", message }], { cause: error });
    }
    return { ...parser.parseFile(decodeText(bytes), file), source: file, loadedAtMs: this.#options.nowMs() };
  }

  /** Loads the parser on demand: agents without a policy do not need the slow schema compilation. */
  #loadParser(): Promise<PolicyParser> {
    return this.#parser ??= import("./parse.ts").then(({ PolicyParser }) => new PolicyParser());
  }
}

/**
 * Returns a fingerprint of a file's metadata; empty if the file does not exist. The fingerprint changes when the file is modified
 * or replaced. Follows symbolic links.
 */
async function stampOf(file: string): Promise<string> {
  try {
    const { mtime, size, ino, dev } = await Deno.stat(file);
    return `${dev} ${ino} ${size} ${mtime?.getTime()}`;
  } catch {
    return "";
  }
}
