import type { PullProgress } from "../../proto/gen/hypercore/v1/image_pb.ts";
import type { Io } from "../io.ts";
import { formatBytes, printable } from "./mod.ts";

/** Maximum number of layers shown in the progress of a pull. An additional line shows the number of further layers. */
export const MAX_LAYERS_SHOWN = 40;

/**
 * Shows the progress of a pull on standard error, one line per layer, redrawn in place. Prints nothing if
 * standard error is not a terminal.
 */
export class ProgressView {
  readonly #layers = new Map<string, PullProgress>();
  #step = "";
  #linesDrawn = 0;

  constructor(readonly io: Pick<Io, "err" | "stderrIsTerminal" | "windowSize">) {}

  async update(progress: PullProgress): Promise<void> {
    this.#layers.set(progress.digest, progress);
    await this.#draw();
  }

  async step(step: string): Promise<void> {
    this.#step = step;
    await this.#draw();
  }

  /** Erases the progress from the terminal, before the result is printed. */
  async clear(): Promise<void> {
    if (this.#linesDrawn > 0) await this.io.err(`\x1b[${this.#linesDrawn}A\x1b[J`);
    this.#linesDrawn = 0;
  }

  async #draw(): Promise<void> {
    if (!this.io.stderrIsTerminal) return;
    const columns = this.io.windowSize()?.columns ?? 80;
    const lines = progressLines([...this.#layers.values()], this.#step).map((line) =>
      line.slice(0, columns - 1)
    );
    const up = this.#linesDrawn > 0 ? `\x1b[${this.#linesDrawn}A` : "";
    this.#linesDrawn = lines.length;
    await this.io.err(`${up}\x1b[J${lines.join("\n")}\n`);
  }
}

/** Formats the progress of a pull, one line per layer, followed by the current step. */
export function progressLines(layers: readonly PullProgress[], step: string): string[] {
  const lines = layers.slice(0, MAX_LAYERS_SHOWN).map((layer) => {
    const id = printable(layer.digest).replace(/^sha256:/, "").slice(0, 12);
    if (layer.status !== "downloading") return `${id}  ${printable(layer.status)}`;
    const total = layer.totalBytes > 0n ? ` / ${formatBytes(Number(layer.totalBytes))}` : "";
    const rate = layer.bytesPerSecond > 0n ? `  ${formatBytes(Number(layer.bytesPerSecond))}/s` : "";
    return `${id}  downloading ${formatBytes(Number(layer.bytes))}${total}${rate}`;
  });
  if (layers.length > MAX_LAYERS_SHOWN) lines.push(`… and ${layers.length - MAX_LAYERS_SHOWN} more layers`);
  if (step !== "") lines.push(printable(step));
  return lines;
}
