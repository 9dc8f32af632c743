import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { anyJson, RUNTIME_SPEC_TYPE_URL } from "../containerd/any.ts";
import { RuntimeError } from "../lib/errors.ts";
import { type EngineContext, findContainer } from "./context.ts";
import { decodeLabels, encodeLabels } from "./record.ts";

/**
 * Merges `labels` into a container's labels. With `spec`, also replaces the container's OCI spec. `container` is the container's
 * current record; if it is absent, the function reads it from containerd. The caller must prevent concurrent changes. Returns the
 * new record.
 */
export async function updateLabels(
  context: Pick<EngineContext, "client">,
  id: string,
  options: {
    labels: Readonly<Record<string, string>>;
    spec?: Record<string, unknown>;
    container?: Container;
    signal?: AbortSignal;
  },
): Promise<Container> {
  const { labels, spec, signal } = options;
  const container = options.container ?? await findContainer(context, id, signal);
  if (container === undefined) {
    throw new RuntimeError("not-found", `Cannot label container "${id}": not found`);
  }
  const encoded = encodeLabels(id, { ...decodeLabels(container), ...labels });
  const updated = await context.client.containers.update(
    {
      container: {
        id,
        labels: encoded.labels,
        extensions: { ...container.extensions, ...encoded.extensions },
        ...(spec && { spec: anyJson(RUNTIME_SPEC_TYPE_URL, spec) }),
      },
      updateMask: { paths: ["labels", "extensions", ...spec ? ["spec"] : []] },
    },
    { signal },
  );
  return updated.container!;
}
