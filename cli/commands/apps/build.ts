import { withDependencies } from "../../../agent/apps/core/releases.ts";
import { connectApi } from "../../client/mod.ts";
import type { ExternalAccess, ImageBuild } from "../../compose/types.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions, ConsentOptions } from "../../options/mod.ts";
import { grantConsent } from "./consent/mod.ts";
import { consentParagraph, reviewConsent } from "./consent/review.ts";
import { NotePrinter } from "./deployment/notes.ts";
import { build } from "./images/prepare.ts";
import { readProject, selectServices } from "./project/read_project.ts";
import { printDone } from "../../output/done.ts";

/**
 * The kinds of access to resources outside the Compose project that a build can make, and that need the
 * user's consent first. The other kinds need consent only when a service runs.
 */
const BUILD_ACCESS_KINDS: readonly ExternalAccess["kind"][] = ["file", "variable", "build", "application"];

interface BuildOptions extends ClientOptions, ConsentOptions {
  buildArg?: string[];
  cache: boolean;
  pull?: true;
  quiet?: true;
  withDependencies?: true;
}

/**
 * Runs `hypercore build [SERVICE…]`. Builds images on this machine and sends them to the cluster. Running
 * services are not affected.
 */
export async function buildServices(given: readonly string[], flags: BuildOptions, io: Io): Promise<void> {
  const options = { ...flags, pull: undefined };
  const project = await readProject({ ...options, services: given }, io);
  const { application } = project;
  const named = selectServices(application, given).map(({ name }) => name);
  const names = flags.withDependencies ? withDependencies(application.services, named) : named;
  const images = selectServices(application, names).map(({ template }) => template.imageRef);
  const builds = project.builds.filter(({ image }) => images.includes(image));
  if (builds.length === 0) return;
  const api = connectApi(options, io);
  const action = `Cannot build the images of "${application.name}"`;
  const matters = ({ kind }: ExternalAccess) => BUILD_ACCESS_KINDS.includes(kind);
  const reaching = {
    ...project,
    reaches: project.reaches.filter(matters),
    ownIfNew: project.ownIfNew.filter(matters),
    ownByDirectory: project.ownByDirectory.filter(matters),
  };
  const consent = await reviewConsent(reaching, { createsApplication: false, options, api, io });
  await grantConsent([consent], { paragraphs: [consentParagraph(consent)], options, action, io });
  using interrupt = untilInterrupted(io);
  const notes = new NotePrinter({ io });
  const complete = builds.map((each) => withFlags(each, flags));
  const isQuiet = flags.quiet ?? io.isQuiet;
  await build(complete, { api, action, application, interrupt, notes, options, io: { ...io, isQuiet } });
  const built = builds.map(({ image }) => image).join(", ");
  await printDone(`Built ${built}. The next "hypercore up" deploys the result.`, { ...io, isQuiet });
}

/**
 * Adds the command-line flags to a build. They go before the context, and after the flags from the Compose
 * file so that they take precedence.
 */
function withFlags(build: ImageBuild, { buildArg = [], cache, pull }: BuildOptions): ImageBuild {
  const flags = [
    ...buildArg.flatMap((each) => ["--build-arg", each]),
    ...cache ? [] : ["--no-cache"],
    ...pull ? ["--pull"] : [],
  ];
  return { ...build, arguments: build.arguments.toSpliced(-1, 0, ...flags) };
}
