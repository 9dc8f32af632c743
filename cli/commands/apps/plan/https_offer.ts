import { CertificateService } from "../../../../proto/gen/hypercore/v1/certificate_pb.ts";
import { isConfirmed } from "../../../input.ts";
import { printable } from "../../../output/mod.ts";
import { changeSetting } from "../../settings/settings.ts";
import type { Deployment } from "../deployment/deployment.ts";

const TERMS = "https://letsencrypt.org/repository/";
const COMMAND = '"hypercore settings set acme letsencrypt"';

/** Domains for which Let's Encrypt cannot validate a request: wildcards, single labels, and the reserved and usual private zones. */
const NOT_PUBLIC = /^\*|^[^.]*$|\.(localhost|local|internal|test|invalid|example|lan|home|home\.arpa)$/;

/**
 * Offers to enable HTTPS if a deployment adds a public domain to a cluster without a certificate authority.
 * Only an administrator at a terminal can accept the authority's terms. Otherwise, and with `--yes`, prints a
 * note with the command to run.
 */
export async function offerHttps(
  { project, services, options, action, notes, api, io }: Deployment,
): Promise<void> {
  const deployed = project.application.services.filter(({ name }) =>
    services.length === 0 || services.includes(name)
  );
  const named = deployed.flatMap(({ template }) => [
    ...template.domains,
    ...(template.routing?.routes ?? []).map(({ domain }) => domain),
  ]);
  const domains = [...new Set(named)].filter((domain) => !NOT_PUBLIC.test(domain));
  if (domains.length === 0) return;
  const offer = await api.client(CertificateService).getOffer({ domains }).catch(api.failure(action));
  if (offer.domains.length === 0) return;
  const more = offer.domains.length - 1;
  const subject = printable(offer.domains[0]) + (more > 0 ? ` and ${more} more` : "");
  if (offer.mayAccept && io.stdinIsTerminal && !options.yes) {
    await io.err(
      `The cluster can serve ${subject} over HTTPS, with free certificates from Let's Encrypt for all its domains.\n` +
        `Its terms are at ${TERMS}\n`,
    );
    if (await isConfirmed("Accept these terms, and turn on HTTPS?", io)) {
      return void await changeSetting({ name: "acme", values: ["letsencrypt"] }, { api, io });
    }
  }
  const who = offer.mayAccept ? "run" : "an administrator can run";
  await notes.print([{
    kind: "action",
    text:
      `there is no HTTPS for ${subject}; to accept the terms of Let's Encrypt (${TERMS}) and turn it on, ${who} ${COMMAND}`,
  }]);
}
