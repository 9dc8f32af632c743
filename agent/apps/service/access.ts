import type { ServiceImpl } from "@connectrpc/connect";
import {
  AcknowledgeAppRequestSchema,
  ApplicationSchema,
  AppService,
  AwaitCopiesRequestSchema,
  BackupAppRequestSchema,
  CommitSchema,
  ConfirmRemovalRequestSchema,
  ContentSchema,
  DependencySchema,
  DeployRequestSchema,
  GetFoldersRequestSchema,
  GetProtectionRequestSchema,
  GetTranslatedRoutesRequestSchema,
  ListAppBackupsRequestSchema,
  ListAppsRequestSchema,
  ListBuildsRequestSchema,
  MergeSchema,
  RemoveAppRequestSchema,
  RestartAppRequestSchema,
  RestoreAppRequestSchema,
  RollbackRequestSchema,
  RunServiceRequestSchema,
  ScaleRequestSchema,
  ServiceScheduleSchema,
  ServiceSchema,
  StartAppRequestSchema,
  StopAppRequestSchema,
  UpdateImageRequestSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  ProjectFileSchema,
  ProjectIdentitySchema,
  ProjectPlaceSchema,
  ProjectSchema,
} from "../../../proto/gen/hypercore/v1/project_pb.ts";
import { SPAWN_FIELDS } from "../../calls/spawn_scope.ts";
import { changes, type ClientApi, clientApi, OWN_DATA, READ } from "../../rpc/access.ts";
import { all, ownApplication, ownWorkload, rules } from "../../rpc/scope.ts";
import { ORIGIN_FIELDS } from "../origins/origin_scope.ts";

const CHANGE = {
  role: "operate",
  scope: "request",
  recorded: { fields: ["application"], isSession: true },
  isOverridable: true,
} as const;

/** Returns `AppService` with the roles that its methods need, and the fields that a scoped token may send. */
export function appApi(methods: ServiceImpl<typeof AppService>): ClientApi {
  return clientApi(AppService, {
    methods,
    access: {
      deploy: { ...CHANGE, stores: "deploy" },
      getProtection: { role: "read", scope: "request" },
      getFolders: { role: "operate", scope: "request" },
      getTranslatedRoutes: { role: "operate", scope: "request" },
      getInventory: { role: "admin" },
      getProject: changes("admin", "application", "homeFolder"),
      beginCopy: { ...CHANGE, stores: "deploy" },
      cancelCopy: { ...CHANGE, recorded: { fields: ["application"] }, freesSpace: true },
      reservePaths: changes("admin", "application"),
      changeGrants: changes("admin", "added", "removed"),
      changeSources: changes("admin", "application"),
      markOutdated: { role: "admin", recorded: { fields: ["application"] } },
      listServiceImages: { role: "admin" },
      listBuilds: { role: "operate", scope: "request" },
      awaitCopies: { role: "operate", scope: "request" },
      confirmRemoval: { role: "operate", scope: "request" },
      rollback: CHANGE,
      scale: CHANGE,
      restart: CHANGE,
      stop: CHANGE,
      start: CHANGE,
      run: { ...CHANGE, recorded: { fields: ["application"] } },
      update: { ...CHANGE, recorded: { fields: ["id", "imageRef"], isSession: true } },
      remove: { ...CHANGE, freesSpace: true },
      backup: { ...changes("operate", "application"), ...OWN_DATA },
      listBackups: { ...READ, ...OWN_DATA },
      pull: { ...changes("operate", "application", "imageRef"), stores: "pull the image" },
      restore: { ...changes("operate", "application", "from"), ...OWN_DATA },
      acknowledge: { ...changes("operate", "application"), ...OWN_DATA },
      list: {
        role: "read",
        scope: "request",
        filter: (all, scope) => ({
          ...all,
          applications: all.applications.filter(({ name }) => scope.covers(name)),
        }),
      },
    },
    fields: [
      ...SPAWN_FIELDS,
      ...ORIGIN_FIELDS,
      rules(DeployRequestSchema, {
        ...all("nested", "application backup commit"),
        ...all("free", "dryRun onlyConverts services recreated copies minCopies keepsBuilds"),
        pullPolicy: "free",
        acceptsLaterData: "free",
        allowsSharedWrites: "free",
        ...all("refused", "takeOver pendingPaths pendingGrants"),
        trustsLoadedImages: "refused",
      }),
      rules(CommitSchema, all("free", "id subject")),
      rules(ApplicationSchema, {
        merge: "nested",
        name: ({ name }, scope) => scope.requireName("use application", name),
        ...all("nested", "services contents sources project"),
        ...all("refused", "folders home trustsTokens"),
        wantsCopies: "free",
        identity: "nested",
      }),
      rules(ServiceSchema, {
        ...all("free", "pullPolicy pullRefreshSeconds updateParallelism updateDelayMs"),
        ...all("nested", "template dependsOn declaredBackup schedule"),
        ...all("free", "name replicas isDisabled isGlobal stopFirst startFirst sticky externalVolumes"),
        ...all("free", "declaredCopies declaredMinCopies declaredReplicas"),
        ...all("free", "excludedFolders privateLabels volumesFrom"),
        ...all("refused", "isListed exitIsFinal sentMounts"),
      }),
      // The project's files are stored with a deployment. A token with a limited scope may send any values in
      // these fields, because only the command `checkout` reads them, and that command treats them as
      // untrusted.
      rules(ProjectSchema, {
        files: "nested",
        ...all("free", "folder arguments missing isMissingInside dataFolders"),
      }),
      rules(ProjectFileSchema, all("free", "path data isDirectory mode uid gid service target")),
      rules(ServiceScheduleSchema, { ...all("free", "cron timeZone"), isHeld: "refused" }),
      rules(ProjectIdentitySchema, { place: "nested", ...all("free", "name variable internalNetworks") }),
      rules(ProjectPlaceSchema, all("free", "node nodeId directoryId")),
      rules(DependencySchema, all("free", "service condition restart optional")),
      rules(ContentSchema, all("free", "digest data")),
      // A token with a limited scope may send any volume names here, because the handler ignores volumes that
      // do not belong to the application.
      rules(GetProtectionRequestSchema, { application: ownApplication, ...all("free", "services volumes") }),
      rules(GetFoldersRequestSchema, { application: ownApplication }),
      rules(GetTranslatedRoutesRequestSchema, { application: ownApplication }),
      rules(AwaitCopiesRequestSchema, { application: ownApplication }),
      rules(ConfirmRemovalRequestSchema, { application: ownApplication, services: "free" }),
      rules(RollbackRequestSchema, {
        application: ownApplication,
        ...all("free", "revision acceptsLaterData acceptsWeakerRoutes"),
        choices: "nested",
      }),
      rules(ScaleRequestSchema, {
        application: ownApplication,
        ...all("free", "replicas allowsSharedWrites"),
      }),
      rules(RestartAppRequestSchema, {
        application: ownApplication,
        ...all("free", "service furtherServices graceMs"),
      }),
      rules(StopAppRequestSchema, { application: ownApplication, ...all("free", "services graceMs") }),
      rules(StartAppRequestSchema, {
        application: ownApplication,
        ...all("free", "services reruns areDependencies"),
      }),
      rules(BackupAppRequestSchema, { application: ownApplication, acceptsUnprotectedPaths: "free" }),
      rules(ListAppBackupsRequestSchema, { application: ownApplication, offsite: "free" }),
      rules(RestoreAppRequestSchema, {
        application: ownApplication,
        from: ({ from }, scope) => void (from && ownApplication({ application: from }, scope)),
        ...all("free", "atMs offsite acceptsUnknownImages acceptsLowerMinimum"),
      }),
      rules(AcknowledgeAppRequestSchema, { application: ownApplication }),
      rules(ListBuildsRequestSchema, { application: ownApplication }),
      rules(
        MergeSchema,
        all(
          "free",
          "inactiveServices removesOrphans ignoresOrphans keepsExisting requiresHealth waitSeconds",
        ),
      ),
      rules(RunServiceRequestSchema, {
        application: "nested",
        ...all("free", "temporary detached acceptsLaterData"),
        trustsLoadedImages: "refused",
      }),
      rules(RemoveAppRequestSchema, {
        application: ownApplication,
        ...all("free", "removeVolumes onlyIfWithheld"),
      }),
      rules(UpdateImageRequestSchema, {
        id: ownWorkload,
        acceptsLaterData: "free",
        imageRef: ({ imageRef }, scope) => scope.requireImage(imageRef),
        trustsLoadedImages: "refused",
      }),
      rules(ListAppsRequestSchema, {
        application(request, scope) {
          if (request.application !== "") ownApplication(request, scope);
        },
      }),
    ],
  });
}
