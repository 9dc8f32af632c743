import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import type { TestHost } from "../../support/host.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";

/** Age up to which a power cut may lose or damage an upload, milliseconds. */
export const UPLOAD_AT_RISK_MS = 10_000;
/** Pause after each post and its upload, milliseconds. */
const PAUSE_MS = 300;
/** Maximum number of entries per page of WordPress's REST API. */
const PAGE_SIZE = 100;

/** An upload that WordPress has confirmed. Times are those of `performance.now`. */
interface Upload {
  slug: string;
  url: string;
  sentAtMs: number;
  confirmedAtMs: number;
}

/** A client that knows one address, and keeps posting and uploading through WordPress's REST API. */
export class Author implements AsyncDisposable {
  /** Slugs of the confirmed posts. */
  readonly #posts: string[] = [];
  readonly #uploads: Upload[] = [];
  /** The uploads that were too new to be safe at a power cut, with their ages then, milliseconds. */
  readonly #atRisk = new Map<Upload, number>();
  #lost: Upload[] = [];
  #login = "";
  #attempts = 0;
  #lastFailure = "";
  #longestGapMs = 0;
  #isStopped = false;
  #writing?: Promise<void>;

  /** `dir` is for temporary files. */
  constructor(private readonly host: TestHost, private readonly options: { address: string; dir: string }) {}

  /** Begins to write. `login` is `USER:PASSWORD`. */
  start(login: string): void {
    this.#login = login;
    this.#isStopped = false;
    this.#writing = this.#write();
  }

  /** Waits for further confirmations of posts and uploads, of which the last was asked for at least `forMs` after this call. */
  async isServed({ forMs = 0 } = {}): Promise<void> {
    const posts = this.#posts.length + 3, untilMs = performance.now() + forMs;
    await until(
      () => `WordPress confirms posts and uploads: ${this.#lastFailure}`,
      () => this.#posts.length >= posts && this.#uploads.some(({ sentAtMs }) => sentAtMs > untilMs),
    );
  }

  /** Allows the loss of the files that were uploaded within {@linkcode UPLOAD_AT_RISK_MS} before this time. */
  notePowerCut(atMs: number): void {
    for (const upload of this.#uploads) {
      const ageMs = atMs - upload.confirmedAtMs;
      if (upload.sentAtMs < atMs && ageMs <= UPLOAD_AT_RISK_MS) this.#atRisk.set(upload, ageMs);
    }
  }

  /** Asserts that WordPress lists all that it has confirmed, and serves the bytes of each upload that was never at risk. */
  async findsAll(): Promise<void> {
    const uploads = [...this.#uploads];
    const confirmed = { posts: [...this.#posts], media: uploads.map(({ slug }) => slug) };
    for (const [kind, slugs] of Object.entries(confirmed)) {
      const listed = await this.#list(kind);
      assert.deepEqual(slugs.filter((slug) => !listed.has(slug)), [], `${kind} are missing`);
    }
    const path = ({ slug }: Upload) => `${this.options.dir}/served/${slug}`;
    await until(() => `the site answers for each upload: ${this.#lastFailure}`, async () => {
      const downloads = uploads.flatMap((each) => ["--output", path(each), each.url]);
      const statuses = await this.#curl(
        "--create-dirs",
        "--fail-early",
        "--write-out",
        "%{http_code} ",
        ...downloads,
      );
      return /^((200|404) )+$/.test(statuses ?? "");
    });
    this.#lost = uploads.filter((each) => Deno.readTextFileSync(path(each)) !== contentOf(each.slug));
    await Deno.remove(`${this.options.dir}/served`, { recursive: true });
    const old = this.#lost.filter((each) => !this.#atRisk.has(each));
    assert.equal(
      old.length,
      0,
      `${old.length} uploads are missing or damaged: ${old.map(({ slug }) => slug)}`,
    );
  }

  /** Returns the totals so far, and the longest time between two confirmed posts since the last call, as text. */
  takeReport(): string {
    const seconds = (ms: number) => `${(ms / 1_000).toFixed(1)} s`, pause = seconds(this.#longestGapMs);
    const oldestMs = Math.max(0, ...this.#lost.map((each) => this.#atRisk.get(each)!));
    this.#longestGapMs = 0;
    return `${this.#posts.length} posts and ${this.#uploads.length} uploads are confirmed; ` +
      `${this.#lost.length} uploads are lost, at an age of up to ${
        seconds(oldestMs)
      }; the longest pause was ${pause}`;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /** Writes no more until the next start. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#writing;
  }

  async #write(): Promise<void> {
    for (let lastMs = performance.now(); !this.#isStopped;) {
      const id = ++this.#attempts, title = `post-${id}`;
      if (await this.#api("posts", "--data", `status=publish&title=${title}&content=Hello`)) {
        this.#posts.push(title);
        this.#longestGapMs = Math.max(this.#longestGapMs, performance.now() - lastMs);
        lastMs = performance.now();
        await this.#upload(`upload-${id}`);
      }
      await setTimeout(PAUSE_MS);
    }
  }

  async #upload(slug: string): Promise<void> {
    const file = `${this.options.dir}/upload`, sentAtMs = performance.now();
    await Deno.writeTextFile(file, contentOf(slug));
    const media = await this.#api<{ source_url: string }>(
      "media",
      "--form",
      `file=@${file};filename=${slug}.txt`,
    );
    if (media) {
      this.#uploads.push({ slug, url: media.source_url, sentAtMs, confirmedAtMs: performance.now() });
    }
  }

  /** Returns the slugs of all `posts` or `media`. */
  async #list(kind: string): Promise<Set<string>> {
    const slugs = new Set<string>();
    for (let offset = 0;; offset += PAGE_SIZE) {
      const route = `${kind}&_fields=slug&orderby=id&order=asc&per_page=${PAGE_SIZE}&offset=${offset}`;
      const page = await until(
        () => `WordPress lists its ${kind}: ${this.#lastFailure}`,
        () => this.#api<{ slug: string }[]>(route),
      );
      for (const { slug } of page) slugs.add(slug);
      if (page.length < PAGE_SIZE) return slugs;
    }
  }

  /** Returns the answer of the REST API; undefined if the request has failed. */
  async #api<T>(route: string, ...args: string[]): Promise<T | undefined> {
    const url = `http://${this.options.address}/index.php?rest_route=/wp/v2/${route}`;
    const body = await this.#curl("--fail-with-body", "--user", this.#login, ...args, url);
    try {
      return body === undefined ? undefined : JSON.parse(body);
    } catch {
      this.#lastFailure = `the answer is not JSON: ${body!.slice(-500)}`;
    }
  }

  async #curl(...args: string[]): Promise<string | undefined> {
    const { code, stdout, stderr } = await this.host.runCommand({
      program: "curl",
      args: ["-sS", "--noproxy", "*", "--connect-timeout", "1", "--max-time", "10", ...args],
      timeoutMs: DEADLINE_MS,
    });
    if (code === 0) return stdout;
    this.#lastFailure = stderr + stdout.slice(-500);
  }
}

/** Returns a text of about 100 kB, in which no two blocks are the same. */
function contentOf(slug: string): string {
  return Array.from({ length: 5_000 }, (_, line) => `line ${line} of ${slug}\n`).join("");
}
