import { createHmac, randomBytes } from "node:crypto";
import type { Content, Service } from "../../proto/gen/hypercore/v1/app_pb.ts";

const KEY_BYTES = 32;

/** Services with the contents of their files. */
interface Files {
  services: readonly Service[];
  contents: readonly Content[];
}

/** Returns the key for the names of an application's contents: that of the previous revision, or a new one. */
export function contentKeyAfter(previous: { contentKey: Uint8Array } | undefined): Uint8Array {
  return previous?.contentKey.length ? previous.contentKey : new Uint8Array(randomBytes(KEY_BYTES));
}

/**
 * Replaces the digests by which a request names its contents with their HMAC-SHA-256. The names are published in the states of
 * workloads, where a digest would let anyone test guesses of a password. See docs/decisions/content-names.md.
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
      const template = service.template!;
      const files = template.files.map((file) => ({
        ...file,
        record: records.get(file.record) ?? file.record,
      }));
      return { ...service, template: { ...template, files } };
    }),
  };
}
