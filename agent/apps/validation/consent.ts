/** The risks of a change that need the user's consent, with the questions that the CLI and the dashboard ask. */

import type { ErrorTag } from "../../../runtime/lib/error_tags.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";

/** The fields of a request with which a client accepts a risky image, a weaker route or a second writer. */
export interface ChangeConsent {
  acceptsLaterData?: boolean;
  trustsLoadedImages?: boolean;
  acceptsWeakerRoutes?: boolean;
  allowsSharedWrites?: boolean;
}

/** The value of `--grant` that lets an earlier image start on data that a later image has run on. */
export const EARLIER_IMAGE = "earlier-image";

interface ConsentQuestion {
  tag: ErrorTag;
  field: keyof ChangeConsent;
  text: string;
  /** The value of `--grant` that answers the question. If absent, `--yes` answers it. */
  grant?: string;
}

export const CONSENT_QUESTIONS: readonly ConsentQuestion[] = [
  {
    tag: "later-data",
    field: "acceptsLaterData",
    text: "Start the earlier image on the present data?",
    grant: EARLIER_IMAGE,
  },
  { tag: "untrusted-image", field: "trustsLoadedImages", text: "Give these privileges to that image?" },
  { tag: "weaker-routes", field: "acceptsWeakerRoutes", text: "Weaken these protections?" },
  { tag: "shared-writes", field: "allowsSharedWrites", text: "Let the replicas write to the same data?" },
];

/** Rejects a change that lacks a consent. */
export class MissingConsent extends RuntimeError {
  /** The part of the message that helps to decide, without the flag that gives the consent. */
  readonly explanation: string;

  constructor(action: string, reason: string, { tag, explanation }: { tag: ErrorTag; explanation: string }) {
    super("precondition", reason, { action, tag });
    this.explanation = explanation;
  }
}
