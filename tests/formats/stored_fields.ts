import type { DescField, DescMessage } from "@bufbuild/protobuf";
import { FieldDescriptorProto_Type } from "@bufbuild/protobuf/wkt";
import { TroubleSchema, WebhookSchema } from "../../proto/gen/hypercore/v1/alert_pb.ts";
import * as app from "../../proto/gen/hypercore/v1/app_pb.ts";
import * as backup from "../../proto/gen/hypercore/v1/backup_pb.ts";
import * as certificate from "../../proto/gen/hypercore/v1/certificate_pb.ts";
import { CompactRevisionSchema } from "../../proto/gen/hypercore/v1/compact_revision_pb.ts";
import * as home from "../../proto/gen/hypercore/v1/home_pb.ts";
import * as member from "../../proto/gen/hypercore/v1/member_pb.ts";
import * as offsite from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import * as schedule from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { RequestRecordSchema } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { FolderRecordSchema } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { ImageRecordSchema } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { PoolRecordSchema } from "../../proto/gen/hypercore/v1/pool_pb.ts";
import { PortAccessSchema } from "../../proto/gen/hypercore/v1/port_access_pb.ts";
import { ProjectSchema } from "../../proto/gen/hypercore/v1/project_pb.ts";
import { RecordFileEntrySchema } from "../../proto/gen/hypercore/v1/record_pb.ts";
import { RegisterValueSchema } from "../../proto/gen/hypercore/v1/register_pb.ts";
import { RegistryCredentialsSchema } from "../../proto/gen/hypercore/v1/secret_pb.ts";
import { SettingRecordSchema } from "../../proto/gen/hypercore/v1/settings_pb.ts";
import { ScopeRulesSchema, TokenRecordSchema } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { TunnelRecordSchema } from "../../proto/gen/hypercore/v1/tunnel_pb.ts";

/** The messages in records, catalogs and offsite snapshots. Registers, and the requests in labels, are among their parts. */
const STORED: readonly DescMessage[] = [
  app.AppFoldersSchema,
  app.AppHostnamesSchema,
  app.AppImagesSchema,
  app.AppRecordSchema,
  app.AppRevisionSchema,
  app.AppRolloutSchema,
  backup.BackupCatalogSchema,
  backup.BackupKeySchema,
  backup.BackupPlaceSchema,
  certificate.AcmeAccountRecordSchema,
  certificate.CertificateOrderRecordSchema,
  certificate.DomainCertificateRecordSchema,
  home.FailbackRecordSchema,
  home.HomeNodeSchema,
  home.HomeRecordSchema,
  member.DenialRecordSchema,
  member.JoinTokenRecordSchema,
  member.JoinTokenUseRecordSchema,
  member.MemberRecordSchema,
  member.SubnetRecordSchema,
  offsite.OffsiteProgressSchema,
  offsite.OffsiteSettingsSchema,
  offsite.SavedClusterSchema,
  schedule.ScheduleRecordSchema,
  schedule.ScheduleRunRecordSchema,
  CompactRevisionSchema,
  FolderRecordSchema,
  ImageRecordSchema,
  PoolRecordSchema,
  PortAccessSchema,
  ProjectSchema,
  RecordFileEntrySchema,
  RegisterValueSchema,
  RegistryCredentialsSchema,
  RequestRecordSchema,
  SettingRecordSchema,
  ScopeRulesSchema,
  TokenRecordSchema,
  TroubleSchema,
  TunnelRecordSchema,
  WebhookSchema,
];

/** Returns the stored messages with all that they contain, by their names. */
export function storedMessages(): Map<string, DescMessage> {
  const found = new Map(STORED.map((message) => [message.typeName, message]));
  // The loop also visits what it adds.
  for (const { fields } of found.values()) {
    for (const { message } of fields) if (message !== undefined) found.set(message.typeName, message);
  }
  return found;
}

/** Returns a line for each field of the stored messages: "MESSAGE NUMBER NAME TYPE". */
export function storedFields(): string[] {
  const messages = [...storedMessages().values()].sort((a, b) => a.typeName < b.typeName ? -1 : 1);
  return messages.flatMap(({ typeName, fields }) =>
    fields.map((field) => `${typeName} ${field.number} ${field.name} ${typeOf(field)}`)
  );
}

/** Fields that have become `optional`. Their encoding is the same, and an absent value keeps its meaning. */
const WITH_LATER_PRESENCE: readonly string[] = ["hypercore.v1.Service.replicas"];

function typeOf(field: DescField): string {
  const scalar = (type: number) => FieldDescriptorProto_Type[type].toLowerCase();
  const value = (field.message ?? field.enum)?.name ?? scalar(field.scalar!);
  if (field.fieldKind === "map") return `map<${scalar(field.mapKey)},${value}>`;
  if (field.fieldKind === "list") return `repeated ${value}`;
  if (WITH_LATER_PRESENCE.includes(`${field.parent.typeName}.${field.name}`)) return value;
  return field.proto.proto3Optional ? `optional ${value}` : value;
}
