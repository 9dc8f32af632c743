/** Names the stored file contents of an application, so that a name reveals nothing about the content. */

import { createHmac, randomBytes } from "node:crypto";
import type { Content, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";

/** Length of the HMAC key from which the names of stored file contents are derived, in bytes. */
const KEY_BYTES = 32;

/** An application's services, together with the contents of the files that they mount. */
interface Files {
  services: readonly Service[];
  contents: readonly Content[];
}

/**
 * Returns the HMAC key from which the names of an application's stored files are derived. This is the
 * previous revision's key, or a new random key if there is none.
 */
export function contentKeyAfter(previous: { contentKey: Uint8Array } | undefined): Uint8Array {
  return previous?.contentKey.length ? previous.contentKey : new Uint8Array(randomBytes(KEY_BYTES));
}

/**
 * Renames the file contents of a request from their plain digests to an HMAC-SHA-256 of those digests. The
 * names are published in workload states, where a plain digest would let anyone test guesses of a password.
 *
 * Each application has its own key. A key derived from the cluster's secret would change whenever a node is
 * revoked. That would rename all contents, and the next deploy would then replace all replicas.
 */
export function withKeyedNames(
  { services, contents }: Files,
  { application, key }: { application: string; key: Uint8Array },
): Files {
  const keyed = (digest: string) => createHmac("sha256", key).update(digest).digest("hex").slice(0, 32);
  const prefix = `content/${application}/`;
  const records = new Map(contents.map(({ digest }) => [prefix + digest, prefix + keyed(digest)]));
  return {
    contents: contents.map((content) => ({ ...content, digest: keyed(content.digest) })),
    services: services.map((service) => {
      const template = service.template;
      const files = template.files.map((file) => ({
        ...file,
        record: records.get(file.record) ?? file.record,
      }));
      const mounts = template.mounts.map((mount) => {
        const optionsRecord = records.get(mount.externalShare?.optionsRecord ?? "");
        return optionsRecord
          ? { ...mount, externalShare: { ...mount.externalShare!, optionsRecord } }
          : mount;
      });
      return { ...service, template: { ...template, files, mounts } };
    }),
  };
}
