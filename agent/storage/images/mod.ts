/**
 * Distributes images within the cluster. Nodes pull images from each other (member_images.ts,
 * blob_service.ts), keep spare copies for failovers (spare_images.ts, await_images.ts), and delete unused
 * images (image_garbage.ts).
 */

import { fromBinary } from "@bufbuild/protobuf";
import { BlobService } from "../../../proto/gen/hypercore/v1/blob_pb.ts";
import {
  ChoosePlatformRequestSchema,
  FindImageBlobsRequestSchema,
  ImageRecordSchema,
  ImageService,
  ListImagesRequestSchema,
  LoadImageRequestSchema,
  RemoveImageRequestSchema,
} from "../../../proto/gen/hypercore/v1/image_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { AgentConfig } from "../../config.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { changes, clientApi, peerApi, READ } from "../../rpc/access.ts";
import type { Audit } from "../../rpc/audit_entry.ts";
import type { Feature } from "../../rpc/mod.ts";
import { rules } from "../../rpc/scope.ts";
import type { Records } from "../../cluster/records/records.ts";
import type { RegistryLogins } from "../../cluster/secrets/registry_logins.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { blobService, Fetchers } from "./blob_service.ts";
import { ImageGarbage, type RequiredImages } from "./image_garbage.ts";
import { imageKeyOf, type ImageRecords } from "./image_records.ts";
import { imageService } from "./image_service.ts";
import type { Images } from "./images.ts";
import { MemberImages } from "./member_images.ts";
import { requireBuiltImage, requireOwnBuild, ScopedImages } from "./scoped_images.ts";
import { SharedImages } from "./shared_images.ts";
import { sharedLogins } from "./shared_logins.ts";
import { SPARE_INTERVAL_MS, SpareImages, type SpareImagesOptions } from "./spare_images.ts";

export interface ShareImagesOptions
  extends Pick<SpareImagesOptions, "apps" | "volumeRecords" | "signatureRules"> {
  config: AgentConfig;
  nodeId: string;
  images: Images;
  imageRecords: ImageRecords;
  registryLogins: RegistryLogins;
  records: Records;
  cluster: Cluster;
  network: PeerNetwork;
  engine: ContainerEngine;
  manager: WorkloadManager;
  schedules: SpareImagesOptions["schedules"];
  /** Returns the images that the cluster needs. */
  required: () => Promise<RequiredImages>;
  audit: Audit;
  log: Log;
}

/**
 * Shares images and registry credentials among members. This node serves its images to the other members, and can pull images from
 * them. It also keeps its share of the spare copies of images.
 */
export function shareImages(options: ShareImagesOptions): Feature & { garbage: ImageGarbage } {
  const { nodeId, images, imageRecords, registryLogins, network, engine, manager, schedules, required, log } =
    options;
  const { nodeName, imageDiskLimit, diskReserve } = options.config;
  const { core, view, events, signal, afterLeave } = options.cluster;
  const garbage = new ImageGarbage({
    nodeName,
    images,
    imageRecords,
    engine,
    manager,
    events,
    imageDiskLimit,
    diskReserve,
    required,
    nowMs: Date.now,
    signal,
    log,
  });
  images.whenFull?.(garbage.reclaim);
  images.shareLogins?.(sharedLogins(registryLogins, options.records));
  const peerApis = [];
  if (images.blobs !== undefined) {
    const fetchers = new Fetchers();
    peerApis.push(peerApi(BlobService, { methods: blobService({ blobs: images.blobs, fetchers, network }) }));
    const members = new MemberImages({ nodeId, core, imageRecords, network, fetchers, log });
    images.joinMembers?.(members);
    const spares = new SpareImages({
      nodeId,
      core,
      schedules,
      images,
      members,
      imageRecords,
      apps: options.apps,
      volumeRecords: options.volumeRecords,
      signatureRules: options.signatureRules,
      steadyMs: () => performance.now(),
      signal,
      log,
    });
    afterLeave.use(repeat(() => spares.fetch(), { everyMs: SPARE_INTERVAL_MS }));
  }
  const shared = new SharedImages({
    images,
    imageRecords,
    node: { id: nodeId, name: nodeName },
    usersOf: (digest) => view.usersOf(digest),
  });
  const scoped = new ScopedImages({
    shared,
    images,
    imageRecords,
    engine,
    diskReserve,
    reclaim: garbage.reclaim,
  });
  return {
    garbage,
    peerApis,
    clientApis: [clientApi(ImageService, {
      methods: imageService(shared, { store: images, scoped, audit: options.audit, core }),
      access: {
        pull: { ...changes("operate", "imageRef"), stores: "pull the image" },
        load: {
          ...changes("operate", "name"),
          scope: "request",
          isOverridable: true,
          stores: "load the image",
        },
        findBlobs: { role: "operate", scope: "any" },
        choosePlatform: { role: "operate", scope: "any" },
        resolveVariant: changes("admin", "imageRef"),
        save: changes("admin", "name", "manifestDigest"),
        listImages: { ...READ, scope: "any" },
        removeImage: { ...changes("operate", "imageRef"), scope: "request", freesSpace: true },
      },
      fields: [
        rules(LoadImageRequestSchema, {
          name: ({ name }, scope) => void (name && requireBuiltImage(name, scope)),
          data: "free",
        }),
        rules(ListImagesRequestSchema, {}),
        rules(RemoveImageRequestSchema, { imageRef: requireOwnBuild }),
        rules(ChoosePlatformRequestSchema, { constraints: "free", clientArchitecture: "free" }),
        rules(FindImageBlobsRequestSchema, { digests: "free" }),
      ],
    })],
    recordKinds: {
      image({ key, value }) {
        const { name, digest } = fromBinary(ImageRecordSchema, value);
        // The record's key determines which image name it applies to, so the name in the value must match the
        // key.
        if (imageKeyOf(name) !== key) throw new Error("it names another image than its key");
        return { subject: `image/${name}`, detail: digest };
      },
    },
  };
}
