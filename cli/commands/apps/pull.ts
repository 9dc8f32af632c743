import { withDependencies } from "../../../agent/apps/core/releases.ts";
import { AppService, type PulledImage } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { apiError, connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { formatLines } from "../../output/mod.ts";
import { grantConsent } from "./consent/mod.ts";
import { consentParagraph, reviewConsent } from "./consent/review.ts";
import { readProject, selectServices } from "./project/read_project.ts";
import type { DeployOptions } from "./deployment/deployment.ts";

const STATUS_TEXTS: Partial<Record<PulledImage["status"], string>> = {
  pulled: "pulled; the next deploy uses it",
  current: "up to date",
  skipped: "skipped (the image is built, loaded, pinned by digest, or set to never be pulled)",
};

/**
 * Runs `hypercore pull [SERVICE…]`. If one image cannot be pulled, still pulls the others, and fails at the
 * end.
 */
export async function pull(
  names: readonly string[],
  options: DeployOptions & { includeDeps?: true; ignorePullFailures?: true; quiet?: true },
  io: Io,
): Promise<number> {
  const project = await readProject({ ...options, services: names }, io);
  const application = project.application.name;
  const named = selectServices(project.application, names).map(({ name }) => name);
  const wanted = selectServices(
    project.application,
    options.includeDeps ? withDependencies(project.application.services, named) : named,
  );
  const api = connectApi(options, io);
  const action = `Cannot pull the images of "${application}"`;
  // Pulling needs consent too, because an image name can leak a variable's value to a registry.
  const reaches = project.reaches.filter(({ kind }) => kind !== "folder");
  const consent = await reviewConsent(
    { ...project, reaches },
    { createsApplication: false, options, api, io },
  );
  await grantConsent([consent], { paragraphs: [consentParagraph(consent)], options, action, io });
  using interrupt = untilInterrupted(io);
  const results = [];
  for (const [image, users] of Map.groupBy(wanted, ({ template }) => template.imageRef)) {
    const action = `Cannot pull image "${image}"`;
    try {
      const { status, digest } = users.every(({ pullPolicy }) => pullPolicy === "never")
        ? { status: "skipped" as const, digest: "" }
        : await api.client(AppService).pull({ application, imageRef: image }, interrupt.callOptions);
      results.push({ image, status, digest });
      if (!options.json && !options.quiet && !io.isQuiet) {
        await io.out(formatLines([`${image}: ${STATUS_TEXTS[status] ?? status}`]));
      }
    } catch (error) {
      const failure = interrupt.error(action, () => apiError(action, api, error));
      if (interrupt.signal.aborted) throw failure;
      results.push({ image, status: "failed", digest: "" });
      await io.err(`hypercore: ${failure.message}\n`);
    }
  }
  if (options.json) await io.out(`${JSON.stringify(results, null, 2)}\n`);
  return !options.ignorePullFailures && results.some(({ status }) => status === "failed")
    ? exitCode.failed
    : exitCode.ok;
}
