/**
 * A service stores each label either in its template, from where it reaches the replicas, or in
 * `privateLabels`. Release 0.5.0 made more labels private than later releases do: those that looked like
 * credentials.
 */

import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { allLabels, withPrivateLabels } from "../../spec/labels.ts";

export interface LabelPlacesOptions {
  /** The deployed version of the service. */
  before: Service | undefined;
  /** Whether the client has asked to replace the service's replicas. */
  isRecreated: boolean;
}

/**
 * Returns a service with its labels stored where its deployed version has them, if moving them would replace
 * the replicas for no other reason.
 */
export function withDeployedLabelPlaces(
  service: Service,
  { before, isRecreated }: LabelPlacesOptions,
): Service {
  if (before === undefined) return service;
  const [earlier, all] = [allLabels(before), allLabels(service)];
  const isInTemplate = (name: string) => Object.hasOwn(before.template.labels, name);
  const isUnchanged = Object.keys({ ...before.template.labels, ...service.template.labels })
    .every((name) => earlier[name] === all[name]);
  return isUnchanged && !isRecreated ? withPrivateLabels(service, (name) => !isInTemplate(name)) : service;
}
