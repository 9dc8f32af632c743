import { CertificateService } from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { printPreview } from "../../client/previews.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { formatAge, formatTable, formatTime, printable } from "../../output/mod.ts";

/** Runs `hypercore certificates`. Prints the domains of workloads and the state of their certificates. */
export async function certificates(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const answer = await api.client(CertificateService).list({}).catch(api.failure("Cannot list certificates"));
  const domains = answer.domains.map((domain) => ({
    name: domain.name,
    issuer: domain.issuer || undefined,
    expiresAt: timeOf(domain.notAfterMs),
    renewsAt: domain.used ? timeOf(domain.renewsAtMs) : undefined,
    problem: domain.problem || undefined,
    nextAttemptAt: timeOf(domain.nextAttemptMs),
    isUsed: domain.used,
  }));
  if (options.json) await io.out(`${JSON.stringify(domains, null, 2)}\n`);
  else {
    const nowMs = Date.now();
    const rows = domains.map(({ name, issuer = "", expiresAt, problem, isUsed }) => [
      name,
      issuer,
      expiresAt === undefined ? "" : expiry(Date.parse(expiresAt) - nowMs),
      problem ??
        (isUsed ? issuer === "" ? "waiting for the certificate" : "ok" : "no workload has this domain"),
    ]);
    await io.out(formatTable(["DOMAIN", "ISSUER", "EXPIRES", "STATUS"], rows));
  }
}

/** Runs `hypercore certificates renew DOMAIN`. Orders a new certificate immediately. */
export async function certificatesRenew(domain: string, options: ClientOptions, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const client = api.client(CertificateService);
  const action = `Cannot renew the certificate of "${domain}"`;
  await printPreview(await client.previewRenewal({ name: domain }).catch(api.failure(action)), io);
  await client.renew({ name: domain }).catch(api.failure(action));
  await io.out(`${domain}\n`);
  await printDone(`Ordered a new certificate for ${domain}. "hypercore certificates" shows its status.`, io);
}

/** Runs `hypercore certificates replace-key`. Replaces the key of the cluster's account with the certificate authority. */
export async function certificatesReplaceKey(
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  const { account, refusal } = await api.client(CertificateService).replaceKey({})
    .catch(api.failure("Cannot replace the ACME account key"));
  const text = refusal === ""
    ? `replaced the key of ${printable(account)}`
    : `created ${printable(account)}, because the certificate authority rejects the old key: ${
      printable(refusal)
    }`;
  await io.out(`${options.json ? JSON.stringify({ account, refusal }) : text}\n`);
}

function expiry(ms: number): string {
  return ms > 0 ? `in ${formatAge(ms)}` : "expired";
}

function timeOf(ms: bigint): string | undefined {
  return ms === 0n ? undefined : formatTime(ms);
}
