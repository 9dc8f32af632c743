import { setImmediate } from "node:timers/promises";
import {
  type Browser as Chromium,
  connect,
  type ConnectionTransport,
  type Page as Tab,
} from "puppeteer-core";
import { DEADLINE_MS, until } from "./until.ts";

/** Appearance of a page. */
export interface Appearance {
  width: number;
  height: number;
  scheme?: "light" | "dark";
  /** Device pixels per CSS pixel. */
  scale?: number;
}

/** Starts a program, for example in the network of a test. */
export type StartProgram = (
  program: string,
  args: string[],
  options: Deno.CommandOptions,
) => Deno.ChildProcess;

/** Chromium takes the DevTools protocol from file descriptor 3 and answers on 4, so that it needs no port. */
const SCRIPT =
  'profile=$1; shift; exec chromium "$@" --user-data-dir="$profile" 3<&0 4>&1 </dev/null >/dev/null 2>&1';
const FLAGS = [
  ...["--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-dev-shm-usage"],
  ...["--disable-background-networking", "--disable-component-update", "--hide-scrollbars"],
  "--remote-debugging-pipe",
];

const VISIBLE_TEXT = "document.body?.innerText ?? ''";
const POLL_MS = 50;

/** Headless Chromium with a new profile, driven by Puppeteer. */
export class Browser implements AsyncDisposable {
  private constructor(private readonly chromium: Chromium, private readonly stack: AsyncDisposableStack) {}

  static async start(start: StartProgram = spawn): Promise<Browser> {
    await using stack = new AsyncDisposableStack();
    const profile = await Deno.makeTempDir({ prefix: "hc-browser-" });
    stack.defer(async () => {
      // Chromium's child processes may still write for a moment.
      await until(
        "the profile is removed",
        () => Deno.remove(profile, { recursive: true }).then(() => true, () => false),
      );
    });
    const options = { env: { HOME: profile }, stdin: "piped", stdout: "piped", stderr: "null" } as const;
    const transport = stack.use(
      new PipeTransport(start("/bin/sh", ["-c", SCRIPT, "browser", profile, ...FLAGS], options)),
    );
    const chromium = await connect({ transport, networkEnabled: false, protocolTimeout: DEADLINE_MS });
    stack.defer(() => chromium.close());
    return new Browser(chromium, stack.move());
  }

  /** Opens a page, which shares cookies and storage with the others. Each has its own window, so that none is hidden. */
  async open(url: string, appearance: Appearance = { width: 1280, height: 800 }): Promise<Page> {
    const page = new Page(await this.chromium.newPage({ type: "window" }));
    await page.show(appearance);
    await page.tab.goto(url);
    return page;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stack.disposeAsync();
  }
}

/** Connects Puppeteer to a Chromium that it has not started, such as one in a test's namespaces. Messages end with a zero byte. */
class PipeTransport implements ConnectionTransport, AsyncDisposable {
  onmessage?: (message: string) => void;
  onclose?: () => void;
  readonly #writer: WritableStreamDefaultWriter<Uint8Array>;
  readonly #ended: Promise<unknown>;

  constructor(process: Deno.ChildProcess) {
    this.#writer = process.stdin.getWriter();
    this.#ended = Promise.all([this.#read(process), process.status]);
  }

  send(message: string): void {
    this.#writer.write(new TextEncoder().encode(`${message}\0`)).catch(() => this.onclose?.());
  }

  close(): void {
    this.#writer.close().catch(() => {}); // it is closed already, or Chromium has ended
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
    await this.#ended;
  }

  async #read({ stdout }: Deno.ChildProcess): Promise<void> {
    let text = "";
    for await (const chunk of stdout.pipeThrough(new TextDecoderStream())) {
      const messages = (text + chunk).split("\0");
      text = messages.pop()!;
      // Puppeteer expects each message in a task of its own.
      for (const message of messages) await setImmediate().then(() => this.onmessage?.(message));
    }
    this.onclose?.();
  }
}

function spawn(program: string, args: string[], options: Deno.CommandOptions): Deno.ChildProcess {
  return new Deno.Command(program, { ...options, args }).spawn();
}

/** A page in a {@linkcode Browser}. */
export class Page {
  /** Messages in the console, and uncaught exceptions. */
  readonly problems: string[] = [];

  /** `tab` is Puppeteer's page, with the keyboard, navigation, screenshots and tracing. */
  constructor(readonly tab: Tab) {
    tab.setDefaultTimeout(DEADLINE_MS);
    tab.on("pageerror", (error) => void this.problems.push(String(error)));
    tab.on("console", (message) => void this.problems.push(message.text()));
  }

  async show({ width, height, scheme = "light", scale = 1 }: Appearance): Promise<void> {
    await this.tab.setViewport({ width, height, deviceScaleFactor: scale, isMobile: width < 600 });
    await this.tab.emulateMediaFeatures([{ name: "prefers-color-scheme", value: scheme }]);
  }

  /** Returns the value of an expression in the page; promises are awaited. Throws its exception. */
  run(expression: string): Promise<unknown> {
    return this.tab.evaluate(expression);
  }

  /** Returns the visible text. */
  async text(): Promise<string> {
    return String(await this.run(VISIBLE_TEXT));
  }

  /** Waits until the visible text matches, also across a reload. */
  async sees(text: RegExp): Promise<void> {
    try {
      await this.tab.waitForFunction(`${text}.test(${VISIBLE_TEXT})`, { polling: POLL_MS });
    } catch (cause) {
      const shown = [await this.text(), ...this.problems].join("\n");
      throw new Error(`the page does not show ${text}, but: ${shown}`, { cause });
    }
  }

  /** Clicks the first button, link or input with this accessible name. */
  async click(name: string): Promise<void> {
    await until(`there is "${name}"`, async () => {
      return await this.run(`(() => {
        const place = document.querySelector("dialog[open]") ?? document;
        const named = [...place.querySelectorAll("button, a, input, summary, select")].find((each) =>
          !each.disabled && [each.innerText?.trim(), each.getAttribute("aria-label"), each.labels?.[0]?.innerText.trim()]
            .includes(${JSON.stringify(name)}));
        named?.focus();
        named?.click();
        return named !== undefined;
      })()`) === true;
    });
  }
}
