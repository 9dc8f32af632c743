import { normalizePem } from "../../../runtime/lib/text_files/credentials.ts";
import { decodeText } from "../../../runtime/lib/text_files/decode.ts";
import type { KeyPair } from "../../../runtime/deno/listeners.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { Proxy, ProxyOptions } from "../types.ts";

const POLL_MS = 2_000;

/**
 * Installs the certificate from the `tls` files in the proxy, and again after each change of the files, until
 * the result is disposed. Throws like {@linkcode CertificateFiles.open}.
 */
export async function followCertificateFiles(
  proxy: Pick<Proxy, "setDefaultCertificate">,
  { tls, tlsPollMs = POLL_MS, log }: Pick<ProxyOptions, "tls" | "tlsPollMs" | "log">,
): Promise<Disposable | undefined> {
  if (tls === undefined) return undefined;
  const files = await CertificateFiles.open({
    ...tls,
    pollMs: tlsPollMs,
    onChange: (pair) =>
      proxy.setDefaultCertificate(pair).then(
        () => log.info("proxy certificate renewed", { file: tls.certFile }),
        (error) => log.error("proxy certificate not renewed", { file: tls.certFile, error: String(error) }),
      ),
    onRefused: (error) =>
      log.error("the new proxy certificate is unusable, keeping the old one", { error: error.message }),
  });
  await proxy.setDefaultCertificate(files.pair);
  return files;
}

export interface CertificateOptions {
  certFile: string;
  keyFile: string;
  pollMs: number;
  /** Called with the new certificate and key whenever their files have changed and are valid. */
  onChange(pair: KeyPair): void;
  /**
   * Called if the changed certificate and key files are unusable. Consecutive identical errors are reported
   * only once. The last valid certificate and key stay in use.
   */
  onRefused(reason: Error): void;
}

/**
 * The proxy's certificate, which is reloaded when the files change. The files are polled instead of watched,
 * because polling also detects renamed files, replaced symbolic links and new mounts.
 */
export class CertificateFiles implements Disposable {
  #pair: KeyPair;
  /** The last error that was reported about the certificate and key files. Empty if the files are usable. */
  #refusal = "";
  readonly #polling: Loop;

  private constructor(private readonly options: CertificateOptions, pair: KeyPair) {
    this.#pair = pair;
    const onError = (error: unknown) => this.#refuse(error as Error);
    this.#polling = repeat(({ signal }) => this.#poll(signal), { pauseMs: options.pollMs, onError });
  }

  /** Reads and validates the files. Throws an Error that contains the path if a file is missing or not usable. */
  static async open(options: CertificateOptions): Promise<CertificateFiles> {
    const pair = await read(options);
    check(pair, options);
    return new CertificateFiles(options, pair);
  }

  get pair(): KeyPair {
    return this.#pair;
  }

  [Symbol.dispose](): void {
    this.#polling[Symbol.dispose]();
  }

  async #poll(signal: AbortSignal): Promise<void> {
    const pair = await read(this.options);
    if (signal.aborted) return;
    const isNew = pair.cert !== this.#pair.cert || pair.key !== this.#pair.key;
    // Validate the certificate and key whenever they differ from those in use. So files that were rejected
    // are validated again at each poll. That is intended, because the error may have been temporary, such
    // as a lack of file descriptors.
    if (isNew) check(pair, this.options);
    this.#refusal = "";
    if (!isNew) return;
    this.#pair = pair;
    this.options.onChange(pair);
  }

  #refuse(refusal: Error): void {
    if (refusal.message !== this.#refusal) this.options.onRefused(refusal);
    this.#refusal = refusal.message;
  }
}

async function read({ certFile, keyFile }: CertificateOptions): Promise<KeyPair> {
  const text = async (file: string) => {
    try {
      return normalizePem(decodeText(await Deno.readFile(file)));
    } catch (cause) {
      throw new Error(`Cannot read the proxy certificate "${file}": ${(cause as Error).message}`, { cause });
    }
  };
  return { cert: await text(certFile), key: await text(keyFile) };
}

/** Validates that certificate and key can be parsed and match, by opening a TLS listener with them. */
function check(pair: KeyPair, { certFile }: CertificateOptions): void {
  try {
    Deno.listenTls({ hostname: "127.0.0.1", port: 0, ...pair }).close();
  } catch (cause) {
    throw new Error(`Cannot use the proxy certificate "${certFile}": ${(cause as Error).message}`, { cause });
  }
}
