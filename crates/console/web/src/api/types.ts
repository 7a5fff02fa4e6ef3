// Generated from ../openapi.json by `npm run types`. Do not edit.
//
// Times are milliseconds since 1970, and 0 means never. Rates are per second. A measurement that is `null` is unknown,
// and the response's `errors` give the reason. If there are none, it has not been measured yet.

/**
 * A common cause of a failed request to a server, so that the UI can translate it.
 */
export type ErrorReason =
  | "connectionRefused"
  | "connectionLost"
  | "unknownHost"
  | "unreachable"
  | "timeout"
  | "notPermitted"
  | "busy"
  | "unavailable"
  | "unsupported"
  | "noTopic"
  | "unregistered";
export type Decision = "Allow" | "Deny";
export type PolicyType = "Custom" | "Default";
export type UserStatus = "enable" | "disable";
export type UserType = "Super" | "Normal";
export type Action = "All" | "Pub" | "Sub" | "Create" | "Update" | "Delete" | "Get" | "List";
export type BodyFormat = "gbk" | "protobuf";
export type BodyProblem =
  | "notProtobuf"
  | "tooLarge"
  /**
   * Some bytes are not GBK, and are shown as U+FFFD.
   */
  | "notGbk"
  /**
   * No descriptor set has the message type, so fields are shown by number.
   */
  | "unknownType"
  /**
   * The body does not fit the message type, so fields are shown by number.
   */
  | "wrongType"
  /**
   * The body has fields that the message type lacks, and that are not shown.
   */
  | "unknownFields";
/**
 * The topic's `reserve.time`, the bucket's default, the broker's `fileReservedTime`, the topic's cleanup policy, or the
 * broker's limit for unconsumed messages.
 */
export type RetentionSource = "reserveTime" | "bucket" | "commitLog" | "compaction" | "backlog";
/**
 * Why `reserve.time` has no effect on [`Rules::current`].
 */
export type RetentionObstacle =
  "compacted" | "systemTopic" | "switchedOff" | "needsTier" | "keepsForever" | "exceedsCommitLog";
/**
 * A setting that would have no effect.
 */
export type IgnoredSetting = {
  /**
   * Its name.
   */
  setting: string;
} &
  /**
   * The broker would store the retention, but not apply it.
   */
  (
    | {
        cause: "retention";
        detail: RetentionObstacle;
      }
    /**
     * The effect depends on the broker's settings, which cannot be read.
     */
    | {
        cause: "unverified";
      }
    /**
     * The topic has no lite topics.
     */
    | {
        cause: "notLite";
      }
    /**
     * It is for a topic or group that does not exist.
     */
    | {
        cause: "unknownName";
      }
    /**
     * The broker would not store it. This is what it needs.
     */
    | {
        cause: "unsupported";
        detail: string;
      }
  );
/**
 * How a change can lose data.
 */
export type DataLoss =
  | "messages"
  | "offsets"
  | "retention"
  | "queues"
  | "liteTopics"
  | "liteOffsets"
  | "keys"
  | "unreadQueues"
  | "readPermission"
  | "retries";
export type ClientKind = "producer" | "consumer";
/**
 * The machine-readable category of an error.
 */
export type ErrorCode =
  | "invalid"
  | "login"
  | "forbidden"
  | "csrf"
  | "notFound"
  | "busy"
  | "unsupported"
  | "cluster"
  | "internal"
  /**
   * A creation would overwrite something.
   */
  | "exists";
/**
 * `error`: it responds, but rejects the console's requests. `missing`: `dLegerPeers`, `totalReplicas` or the controller
 * calls for it, but it is not registered.
 */
export type ReplicaState = "up" | "down" | "error" | "missing";
export type FindingKind =
  | "nameServerDown"
  | "noBroker"
  | "brokerDown"
  | "noAccount"
  | "accessDenied"
  | "serverError"
  | "noMaster"
  | "storeFailure"
  | "disk"
  | "flushLag"
  | "slaveLag"
  | "slaveOutOfSync"
  | "membersMissing"
  | "unreadQueues"
  | "unreadMessages"
  | "noConsumer"
  | "lagGrowing"
  | "stuckQueue"
  | "subscriptionsDiffer"
  | "tooFewConsumers"
  | "lagOverLimit"
  | "deadLetters"
  | "routeMismatch"
  | "permissionsNotEnforced"
  | "versionSkew"
  | "singleBroker"
  | "controllerDown"
  | "controllerError"
  | "noControllerLeader"
  | "noCandidate"
  | "tooFewInSync"
  | "singleCopy"
  | "unsafeAcks"
  | "tierFailure"
  | "tierOutage"
  | "tierLag"
  | "compactionFailure"
  | "compactionIncomplete"
  | "dedupFull"
  | "undecidedTransactions"
  | "noWritableBroker"
  | "brokerNotWritable"
  | "brokerNotReadable"
  | "topicNotWritable"
  | "topicNotReadable"
  | "consumeDisabled"
  | "groupCannotRead"
  | "differentFilters"
  | "differentTopics"
  | "repeatedClientId"
  | "mixedMessageModels"
  | "mixedPullAndPop"
  | "mixedPushAndPull"
  | "standbyNotFollowing"
  | "standbyLag"
  | "standbyOffsetsOld"
  | "standbySettingsDiffer"
  | "damage"
  | "topicRejected"
  | "backlogNearLimit"
  | "diskFullSoon"
  | "backlogExpiring"
  | "deletedUnconsumed"
  | "backlogIdle"
  | "blockedKeys"
  | "keyLimit";
export type FindingLevel = "critical" | "warning" | "info";
export type ResendRoute =
  /**
   * Sends a copy to the group's retry topic. The group may be offline.
   */
  | "retry"
  /**
   * Sends a copy to the original topic or to a chosen one, so all groups of that topic receive it.
   */
  | "topic"
  /**
   * Has a connected consumer process the stored message now, and reports its result as `detail`.
   */
  | "direct";
export type DeadLetterState = "open" | "resent" | "dismissed";
export type DefinitionAction = "create" | "update" | "delete";
/**
 * In the order of the file, and of the changes.
 */
export type DefinitionKind =
  | "topic"
  | "group"
  | "topicLimit"
  | "groupLimit"
  | "userLimit"
  | "coldReadLimit"
  | "policy"
  | "defaultPolicy"
  /**
   * A group pops a topic.
   */
  | "popMode"
  /**
   * The name servers' list of an ordered topic's queues. It follows from the topic, and is not in the file.
   */
  | "order";
/**
 * A change that failed may have been made on some of its brokers.
 */
export type DefinitionStatus = "planned" | "done" | "failed" | "skipped";
/**
 * Why a group is behind. While brokers do not respond, `lag` counts only the others.
 */
export type LagCause =
  /**
   * No message has waited for ten seconds.
   */
  | {
      code: "notBehind";
      lag: number;
    }
  /**
   * The group is paused on these brokers. `until` is null if it must be resumed.
   */
  | {
      brokers: string[];
      code: "paused";
      lag: number;
      until: number | null;
    }
  /**
   * `consumeEnable` is false on these brokers.
   */
  | {
      brokers: string[];
      code: "disabled";
      lag: number;
    }
  /**
   * The route of the topic lacks the read permission on these brokers.
   */
  | {
      brokers: string[];
      code: "unreadable";
      lag: number;
      topic: string;
    }
  /**
   * The clients disagree about a topic, so messages may be missed even without lag.
   */
  | {
      code: "differentSubscriptions";
      subscriptions: Subscribers[];
      topic: string;
    }
  /**
   * `mayBeUnlisted` is set for RocketMQ brokers, which do not list the clients of a proxy.
   */
  | {
      code: "noConsumer";
      lag: number;
      mayBeUnlisted: boolean;
    }
  /**
   * Each of these messages was delivered, and has held its queue or lite topic for a minute or more.
   */
  | {
      code: "blocked";
      lag: number;
      messages: QueueHead[];
    }
  /**
   * A message has blocked its key for a minute or more, and holds up no other key. The group's diagnosis lists the
   * keys in `blockedKeys`.
   */
  | {
      code: "blockedKeys";
      lag: number;
    }
  /**
   * The queue of this message has as many unfinished keys as the broker tracks, so its later keys wait.
   */
  | {
      code: "keyLimit";
      lag: number;
      message: QueueHead;
    }
  /**
   * The client holds the queue of this message and does not process it. It needs a restart.
   */
  | {
      code: "clientStalled";
      lag: number;
      message: QueueHead;
    }
  /**
   * A rate limit or the flow control of cold reads slows the group down.
   */
  | {
      code: "throttled";
      lag: number;
      throttle: Throttle;
    }
  /**
   * Consumers are connected, but none has fetched this message for a minute or more.
   */
  | {
      code: "notFetched";
      lag: number;
      message: QueueHead;
    }
  /**
   * Popped messages are not acknowledged. They do not hold up their queues. `message` is the oldest.
   */
  | {
      code: "unacknowledged";
      inFlight: number;
      lag: number;
      message: QueueHead;
    }
  /**
   * The consumers are busy with higher priorities, and have not reached this message for a minute or more.
   */
  | {
      code: "starved";
      lag: number;
      message: QueueHead;
    }
  /**
   * No member subscribes to the lite topic of the oldest message.
   */
  | {
      code: "unsubscribed";
      lag: number;
      message: QueueHead;
    }
  /**
   * The lag grows.
   */
  | {
      code: "slower";
      lag: number;
      rates: GroupRates;
    }
  /**
   * The lag neither grows nor shrinks.
   */
  | {
      code: "steady";
      lag: number;
      rates: GroupRates;
    }
  /**
   * The lag shrinks.
   */
  | {
      code: "catchingUp";
      lag: number;
      rates: GroupRates;
      secondsLeft: number;
    }
  /**
   * There is not enough evidence.
   */
  | {
      code: "unknown";
      reason: UnknownLagReason;
    };
/**
 * How a queue is read. gRPC clients pop, and pop in order if their group or the topic is FIFO.
 */
export type ReadMode = "pull" | "orderly" | "pop" | "popOrderly" | "litePop";
/**
 * `noOffsets`: the group has never committed. `broadcasting`: its clients keep their offsets. `incomplete`: a server
 * did not respond. `unlistedConsumers`: no consumer is listed, but there may be one. `measuring`: the rates need ten
 * seconds of samples. `notMoving`: nothing is consumed, but no queue has stood still for a minute. `rejected`: brokers
 * reject this way of consuming this type of topic. `liteUnreported`: the broker does not report which lite topic is
 * blocked. `lmqGroup`: brokers do not list groups whose names begin with `%LMQ%`.
 */
export type UnknownLagReason =
  | "noOffsets"
  | "broadcasting"
  | "incomplete"
  | "unlistedConsumers"
  | "measuring"
  | "notMoving"
  | "rejected"
  | "liteUnreported"
  | "lmqGroup";
export type ExportFormat = "csv" | "json" | "ndjson" | "xlsx";
export type RequestMode = "PULL" | "POP";
/**
 * What a limit applies to.
 */
export type LimitScope = "topic" | "group" | "user";
/**
 * The kind of messages that a topic accepts.
 */
export type MessageType = "UNSPECIFIED" | "NORMAL" | "DELAY" | "FIFO" | "TRANSACTION" | "MIXED" | "PRIORITY" | "LITE";
export type Order = "newest" | "oldest";
export type OrderHash = "remoting" | "grpc";
export type ReplicaRole = "master" | "slave" | "actingMaster" | "leader" | "follower" | "standby";
export type ResendReason =
  | "alreadyResent"
  /**
   * The broker has not confirmed the message, but may deliver it.
   */
  | "unconfirmed"
  /**
   * The group does not consume the message's topic.
   */
  | "notConsumed"
  /**
   * The group's consumers read no retry topic.
   */
  | "retriesNotRead"
  /**
   * The broker turns a copy for an orderly consumer into a dead letter.
   */
  | "orderlyConsumer"
  /**
   * The group consumes LMQs, to which a copy is not added.
   */
  | "lmqConsumer"
  /**
   * No filter of the group, by tag or by SQL92, matches the copy.
   */
  | "filtered";
/**
 * A user's role. Each role includes the permissions of the previous ones.
 */
export type Role =
  /**
   * May read.
   */
  | "viewer"
  /**
   * May also send and resend messages and reset offsets.
   */
  | "operator"
  /**
   * May also create, update and delete.
   */
  | "admin";
/**
 * What a change expects to find. Without a mode, it creates what is missing, and edits what exists.
 */
export type SaveMode =
  /**
   * Overwrites nothing. Repeating it completes a creation that has not reached every broker.
   */
  | "create"
  /**
   * Creates nothing.
   */
  | "edit";
export type TransactionOutcome = "commit" | "rollback";
export type SeriesKind = "cluster" | "broker" | "topic" | "group" | "storage" | "backlog";
export type SpanKind = "send" | "consume" | "transaction";
/**
 * The data of a server-sent event.
 */
export type StreamEvent =
  | {
      message: Message;
      type: "message";
    }
  /**
   * The counts so far. A tail sends one as soon as it is listening; its `total` is null, and `dropped` counts the messages
   * that exceeded `rate`.
   */
  | {
      dropped: number;
      matched: number;
      scanned: number;
      total: number | null;
      type: "progress";
    }
  | {
      error: ServerError;
      type: "error";
    }
  /**
   * Ends a search. The cursor is null after the last page.
   */
  | {
      cursor: string | null;
      type: "done";
    };
export type VerdictReason = "noUser" | "disabled" | "super" | "policy" | "noPolicy";

export interface Schemas {
  Account: Account;
  Acl: Acl;
  AclUser: AclUser;
  AclV1: AclV1;
  AclV2: AclV2;
  Action: Action;
  ApplyDefinitionsRequest: ApplyDefinitionsRequest;
  AssignedQueue: AssignedQueue;
  AtLeast: AtLeast;
  AuditEntry: AuditEntry;
  AuditEntryList: AuditEntryList;
  Backlog: Backlog;
  BlockedKey: BlockedKey;
  BlockedKeys: BlockedKeys;
  BodyFormat: BodyFormat;
  BodyProblem: BodyProblem;
  Broker: Broker;
  BrokerDetail: BrokerDetail;
  BrokerGroupConfig: BrokerGroupConfig;
  BrokerLimits: BrokerLimits;
  BrokerLimitsList: BrokerLimitsList;
  BrokerList: BrokerList;
  BrokerRetention: BrokerRetention;
  BrokerRetentionList: BrokerRetentionList;
  BrokerUsage: BrokerUsage;
  ChangePreview: ChangePreview;
  ChangePreviewList: ChangePreviewList;
  ChangeResult: ChangeResult;
  ChangeResults: ChangeResults;
  ChangeRetentionRequest: ChangeRetentionRequest;
  Client: Client;
  ClientKind: ClientKind;
  ClientList: ClientList;
  ClientSubscriptions: ClientSubscriptions;
  CloneOffsetsRequest: CloneOffsetsRequest;
  ColdReads: ColdReads;
  ColdReadsRequest: ColdReadsRequest;
  Compaction: Compaction;
  ConfigChange: ConfigChange;
  ConfigureBrokerRequest: ConfigureBrokerRequest;
  ConsumeRates: ConsumeRates;
  Content: Content;
  ControlledGroup: ControlledGroup;
  ControlledReplica: ControlledReplica;
  Controller: Controller;
  ControllerGroup: ControllerGroup;
  ControllerList: ControllerList;
  CopyAclRequest: CopyAclRequest;
  CustomizedRetryPolicy: CustomizedRetryPolicy;
  DataLoss: DataLoss;
  DeadLetter: DeadLetter;
  DeadLetterCounts: DeadLetterCounts;
  DeadLetterGroup: DeadLetterGroup;
  DeadLetterGroupList: DeadLetterGroupList;
  DeadLetterPage: DeadLetterPage;
  DeadLetterState: DeadLetterState;
  Decision: Decision;
  DecodeRequest: DecodeRequest;
  Decoder: Decoder;
  DefinitionAction: DefinitionAction;
  DefinitionChange: DefinitionChange;
  DefinitionKind: DefinitionKind;
  DefinitionStatus: DefinitionStatus;
  DefinitionWarning: DefinitionWarning;
  DefinitionsFile: DefinitionsFile;
  DefinitionsPlan: DefinitionsPlan;
  DeleteAccountRequest: DeleteAccountRequest;
  DeleteDescriptorsRequest: DeleteDescriptorsRequest;
  DeleteGroupsRequest: DeleteGroupsRequest;
  DeleteOffsetsRequest: DeleteOffsetsRequest;
  DeletePolicyRequest: DeletePolicyRequest;
  DeleteTopicsRequest: DeleteTopicsRequest;
  DeleteUserRequest: DeleteUserRequest;
  DeletedUnconsumed: DeletedUnconsumed;
  DeliveryEvent: DeliveryEvent;
  DescriptorSetInfo: DescriptorSetInfo;
  Diagnosis: Diagnosis;
  DiffDefinitionsRequest: DiffDefinitionsRequest;
  DifferingSetting: DifferingSetting;
  DiskUsage: DiskUsage;
  DismissRequest: DismissRequest;
  Dismissal: Dismissal;
  DrainRequest: DrainRequest;
  ElectMasterRequest: ElectMasterRequest;
  Election: Election;
  ErrorCode: ErrorCode;
  ErrorReason: ErrorReason;
  ErrorResponse: ErrorResponse;
  ExponentialRetryPolicy: ExponentialRetryPolicy;
  ExportFormat: ExportFormat;
  ExportRequest: ExportRequest;
  Failure: Failure;
  FindResult: FindResult;
  Finding: Finding;
  FindingKind: FindingKind;
  FindingLevel: FindingLevel;
  FinishSsoRequest: FinishSsoRequest;
  ForgetBrokerRequest: ForgetBrokerRequest;
  FormatList: FormatList;
  FoundMessage: FoundMessage;
  GrantRoleRequest: GrantRoleRequest;
  Group: Group;
  GroupConfig: GroupConfig;
  GroupConfigPatch: GroupConfigPatch;
  GroupDelivery: GroupDelivery;
  GroupDetail: GroupDetail;
  GroupList: GroupList;
  GroupMode: GroupMode;
  GroupModeList: GroupModeList;
  GroupPause: GroupPause;
  GroupRates: GroupRates;
  IgnoredSetting: IgnoredSetting;
  KeyChange: KeyChange;
  LagCause: LagCause;
  LimitHits: LimitHits;
  LimitScope: LimitScope;
  LiteGroupLag: LiteGroupLag;
  LiteSubscriber: LiteSubscriber;
  LiteTopic: LiteTopic;
  LiteTopicLag: LiteTopicLag;
  LogicalQueue: LogicalQueue;
  LoginRequest: LoginRequest;
  Message: Message;
  MessageDetail: MessageDetail;
  MessageLocation: MessageLocation;
  MessageState: MessageState;
  MessageType: MessageType;
  Monitor: Monitor;
  MonitorRequest: MonitorRequest;
  NoArguments: NoArguments;
  OffsetDeletion: OffsetDeletion;
  OffsetDeletionList: OffsetDeletionList;
  OffsetReset: OffsetReset;
  OffsetResetList: OffsetResetList;
  Order: Order;
  OrderHash: OrderHash;
  Overview: Overview;
  ParentTopic: ParentTopic;
  PolicyEntry: PolicyEntry;
  PolicyType: PolicyType;
  PreviewPurgeRequest: PreviewPurgeRequest;
  ProxyList: ProxyList;
  PurgePreview: PurgePreview;
  PurgeRequest: PurgeRequest;
  PurgedBroker: PurgedBroker;
  QueueHead: QueueHead;
  QueueProgress: QueueProgress;
  QueueSegment: QueueSegment;
  ReadMode: ReadMode;
  Readable: Readable;
  Replica: Replica;
  ReplicaGroup: ReplicaGroup;
  ReplicaGroupList: ReplicaGroupList;
  ReplicaRole: ReplicaRole;
  ReplicaState: ReplicaState;
  Replication: Replication;
  RequestMode: RequestMode;
  Resend: Resend;
  ResendAllRequest: ResendAllRequest;
  ResendProgress: ResendProgress;
  ResendReason: ResendReason;
  ResendRequest: ResendRequest;
  ResendResult: ResendResult;
  ResendResults: ResendResults;
  ResendRoute: ResendRoute;
  ResendRoutes: ResendRoutes;
  ResetOffsetsRequest: ResetOffsetsRequest;
  Retention: Retention;
  RetentionObstacle: RetentionObstacle;
  RetentionPreview: RetentionPreview;
  RetentionPreviewList: RetentionPreviewList;
  RetentionSource: RetentionSource;
  RetryPolicy: RetryPolicy;
  RevokeRoleRequest: RevokeRoleRequest;
  Role: Role;
  RunningInfo: RunningInfo;
  RunningProxy: RunningProxy;
  SaveAccountRequest: SaveAccountRequest;
  SaveDescriptorsRequest: SaveDescriptorsRequest;
  SaveGroupRequest: SaveGroupRequest;
  SaveLimitsRequest: SaveLimitsRequest;
  SaveMode: SaveMode;
  SaveModeRequest: SaveModeRequest;
  SavePolicyRequest: SavePolicyRequest;
  SaveSettingsRequest: SaveSettingsRequest;
  SaveTopicRequest: SaveTopicRequest;
  SaveUserRequest: SaveUserRequest;
  SaveWhiteListRequest: SaveWhiteListRequest;
  SendRequest: SendRequest;
  SendResult: SendResult;
  SentMessage: SentMessage;
  Series: Series;
  SeriesKind: SeriesKind;
  ServerError: ServerError;
  SessionInfo: SessionInfo;
  SettingDifference: SettingDifference;
  Settings: Settings;
  SizeHistogram: SizeHistogram;
  SkipMessageRequest: SkipMessageRequest;
  Slave: Slave;
  Span: Span;
  SpanKind: SpanKind;
  SsoRedirect: SsoRedirect;
  Standby: Standby;
  StreamEvent: StreamEvent;
  Subscribers: Subscribers;
  Subscription: Subscription;
  ThreadPool: ThreadPool;
  Throttle: Throttle;
  TieredStorage: TieredStorage;
  TombstoneRequest: TombstoneRequest;
  Topic: Topic;
  TopicAtBroker: TopicAtBroker;
  TopicBroker: TopicBroker;
  TopicDetail: TopicDetail;
  TopicFormatRequest: TopicFormatRequest;
  TopicGroup: TopicGroup;
  TopicList: TopicList;
  TopicQueue: TopicQueue;
  TopicSize: TopicSize;
  Trace: Trace;
  Track: Track;
  TransactionOutcome: TransactionOutcome;
  UnconsumedMessages: UnconsumedMessages;
  UnknownLagReason: UnknownLagReason;
  UnreadQueues: UnreadQueues;
  Usage: Usage;
  UserStatus: UserStatus;
  UserType: UserType;
  Verdict: Verdict;
  VerdictReason: VerdictReason;
  Via: Via;
  GetResponses: GetResponses;
  PostRequests: PostRequests;
  PostResponses: PostResponses;
}
/**
 * An ACL 1.0 account. A permission is `DENY`, `PUB`, `SUB` or `PUB|SUB`, and the lists contain `name=permission`.
 */
export interface Account {
  accessKey: string | null;
  admin: boolean;
  defaultGroupPerm: string;
  defaultTopicPerm: string;
  groupPerms: string[];
  topicPerms: string[];
  whiteRemoteAddress: string;
}
/**
 * A version is null if the broker does not support it or has it disabled. If both are null, `errors` has the reason.
 */
export interface Acl {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  v1: AclV1 | null;
  v2: AclV2 | null;
}
/**
 * A server that could not be queried, so its data is missing from the response.
 */
export interface ServerError {
  address: string;
  /**
   * Empty for a name server.
   */
  broker: string;
  cause: string;
  reason?: ErrorReason | null;
}
export interface AclV1 {
  accounts: Account[];
  whiteList: string[];
}
export interface AclV2 {
  /**
   * False if the broker is known not to check permissions.
   */
  enforced: boolean;
  policies: PolicyEntry[];
  users: AclUser[];
}
export interface PolicyEntry {
  actions: string[];
  decision: Decision;
  policyType: PolicyType;
  resource: string;
  /**
   * Empty for all addresses.
   */
  sourceIps: string[];
  subject: string;
}
export interface AclUser {
  userStatus: UserStatus | null;
  userType: UserType | null;
  username: string;
}
export interface ApplyDefinitionsRequest {
  /**
   * Permits updates that can lose data, such as a shorter retention.
   */
  allowDataLoss?: boolean;
  /**
   * The file in Base64.
   */
  body: string;
  /**
   * Deletes what the file lacks.
   */
  delete?: boolean;
  /**
   * The `id` of a reviewed plan. If the changes are different now, none is made.
   */
  plan?: string | null;
}
export interface AssignedQueue {
  broker: string;
  /**
   * The number of messages that were pulled but not consumed yet.
   */
  cached: number;
  commitOffset: number;
  lastConsume: number;
  lastPull: number;
  locked: boolean;
  queueId: number;
  topic: string;
}
/**
 * The totals of the brokers that responded. Each is a lower bound for the field of the same name.
 */
export interface AtLeast {
  bytes?: number | null;
  consumers?: number | null;
  deadLetters?: number | null;
  groupCount?: number | null;
  groups?: number | null;
  inFlight?: number | null;
  inRate?: number | null;
  lag?: number | null;
  lagSeconds?: number | null;
  lastProduced?: number | null;
  messages?: number | null;
  outRate?: number | null;
  topicCount?: number | null;
  /**
   * The names of the brokers that are not counted.
   */
  without: string[];
}
export interface AuditEntry {
  /**
   * The path of the call.
   */
  action: string;
  /**
   * The peer's address, followed by its `X-Forwarded-For` header if it sent one.
   */
  address: string;
  /**
   * Without secrets and message content.
   */
  arguments: {
    [k: string]: unknown;
  };
  /**
   * The error message; empty on success.
   */
  detail: string;
  nameServer: string;
  ok: boolean;
  time: number;
  user: string;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface AuditEntryList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: AuditEntry[];
}
/**
 * The messages of a topic that one group has not consumed.
 */
export interface Backlog {
  bytes: number;
  /**
   * From when on a written retention may delete the oldest.
   */
  expires: number | null;
  group: string;
  /**
   * Null if the group has not advanced since the broker started.
   */
  lastConsumed: number | null;
  /**
   * Counted without regard to the group's filter.
   */
  messages: number;
  /**
   * How long the oldest has been waiting.
   */
  oldestAgeMs: number | null;
}
/**
 * A key, and the message that its later messages wait for.
 */
export interface BlockedKey {
  /**
   * How often the broker has delivered the message. Retries within a client do not count.
   */
  attempts: number;
  broker: string;
  /**
   * When its invisible time ends, and it can be delivered again.
   */
  invisibleUntil: number;
  /**
   * Whether the message is known to have blocked the key for a minute or more.
   */
  isOverdue: boolean;
  /**
   * Whether all later messages of the queue wait, because the topic has only one queue at this broker.
   */
  isWholeQueue: boolean;
  /**
   * The message group. Null for the messages without one, which count as one key.
   */
  key: string | null;
  lastDelivered: number;
  /**
   * Empty if the broker cannot read the message. Its key is then unknown too.
   */
  messageId: string;
  /**
   * The offset of the blocking message.
   */
  offset: number;
  queueId: number;
  topic: string;
  /**
   * The number of messages that wait for it.
   */
  waiting: number;
}
/**
 * The keys whose first unacknowledged message was delivered more than once, or at least five seconds ago. Only brokers
 * of RaptorMQ 2.0.0 or later report them.
 */
export interface BlockedKeys {
  /**
   * Includes the keys that are not listed.
   */
  count: number;
  /**
   * At most the oldest 32 of each queue. Those that are overdue come first, and then those with the most waiting
   * messages.
   */
  rows: BlockedKey[];
}
/**
 * A master, a slave or a standby.
 */
export interface Broker {
  address: string;
  bootTime: number | null;
  cluster: string;
  diskRatio: number | null;
  /**
   * 0 for the master.
   */
  id: number;
  inRate: number | null;
  inToday: number | null;
  inYesterday: number | null;
  /**
   * Whether it is neither a master nor a slave, but belongs to a group in another cluster.
   */
  isStandby: boolean;
  name: string;
  outRate: number | null;
  outToday: number | null;
  outYesterday: number | null;
  /**
   * The commit that a RaptorMQ broker was built from.
   */
  raptormqCommit: string | null;
  /**
   * Null for Apache RocketMQ.
   */
  raptormqVersion: string | null;
  /**
   * False once the name servers have dropped it. It can then be forgotten.
   */
  registered: boolean;
  /**
   * Whether the broker stopped before the console started, or over an hour ago. Only the name servers remember it.
   */
  rosterOnly: boolean;
  /**
   * Present if it responds, and is a standby or belongs to a detached copy.
   */
  standby?: Standby | null;
  /**
   * The RocketMQ version that the broker announces (`brokerVersionDesc`).
   */
  version: string | null;
}
/**
 * A broker that is not active: what `raptormq standby status` shows of it. Null means unknown.
 */
export interface Standby {
  /**
   * The settings that should equal the source's, and do not.
   */
  differences: DifferingSetting[];
  /**
   * How much of the source's commit log it lacked when the source last responded.
   */
  lagBytes: number | null;
  /**
   * The period whose messages a failover could lose.
   */
  lagMs: number | null;
  /**
   * The age of its consumer offsets.
   */
  offsetsAgeMs: number | null;
  /**
   * Why it does not follow its source, or could not be promoted. Null if there is no problem.
   */
  problem: string | null;
  /**
   * The address of the source's master, when it last responded.
   */
  source: string | null;
  /**
   * The source's `fileReservedTime`.
   */
  sourceRetentionMs: number | null;
  state: "standby" | "replaced" | "detaching" | "detached";
}
/**
 * A setting with different values on the two sides.
 */
export interface DifferingSetting {
  key: string;
  source: string;
  standby: string;
}
export interface BrokerDetail {
  broker: Broker;
  config: {
    [k: string]: string;
  } | null;
  /**
   * RaptorMQ's default values of the configuration keys.
   */
  defaults: {
    [k: string]: string;
  };
  disk: DiskUsage;
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  /**
   * Null if the broker does not report its replication state, as RocketMQ 4.x does not.
   */
  ha: Replication | null;
  /**
   * `brokerPermission`, a bit set: 2 allows writing, and 4 allows reading.
   */
  permission: number | null;
  pools: ThreadPool[];
  /**
   * The same bits in the routes that clients get. Null if that is unknown.
   */
  routePermission: number | null;
  /**
   * The runtime statistics, as `mqadmin brokerStatus` prints them.
   */
  runtime: {
    [k: string]: string;
  } | null;
  /**
   * Present if the broker measures its topics.
   */
  sizes?: SizeHistogram | null;
  /**
   * Present if the broker has tiered storage.
   */
  tier?: TieredStorage | null;
}
export interface DiskUsage {
  commitLogBytes: number | null;
  /**
   * An estimate.
   */
  consumeQueueBytes: number | null;
  freeBytes: number | null;
  /**
   * An estimate.
   */
  indexBytes: number | null;
  totalBytes: number | null;
}
export interface Replication {
  epoch: number | null;
  master: boolean;
  masterAddress: string | null;
  slaves: Slave[];
}
export interface Slave {
  address: string;
  inSync: boolean;
  lagBytes: number;
}
/**
 * The request queue of a thread pool.
 */
export interface ThreadPool {
  capacity: number | null;
  name: string;
  size: number;
  waitMs: number | null;
}
/**
 * The number of messages on the local disks, by the upper bound of their size in bytes. Long queues are sampled.
 */
export interface SizeHistogram {
  /**
   * This interface was referenced by `SizeHistogram`'s JSON-Schema definition
   * via the `patternProperty` "^\d+$".
   */
  [k: string]: number;
}
/**
 * A broker's tiered storage.
 */
export interface TieredStorage {
  /**
   * The size of all segments.
   */
  bytes: number;
  /**
   * The number of errors since the broker started.
   */
  errors: number;
  /**
   * The current error, if it needs an operator.
   */
  failure: string | null;
  /**
   * The part of the commit log that is not uploaded.
   */
  lagBytes: number;
  /**
   * The age of the oldest record that is not uploaded.
   */
  lagMs: number;
  /**
   * Whether the upload is more than ten minutes overdue.
   */
  late: boolean;
  /**
   * The current error, if it may pass by itself.
   */
  outage: string | null;
  segments: number;
  /**
   * Whether this broker uploads. Its slaves only read.
   */
  uploader: boolean;
  url: string;
}
export interface BrokerGroupConfig {
  broker: string;
  config: GroupConfig;
}
/**
 * A consumer group's settings on one broker, with RocketMQ's field names.
 */
export interface GroupConfig {
  attributes: {
    [k: string]: string;
  };
  brokerId: number;
  consumeBroadcastEnable: boolean;
  consumeEnable: boolean;
  consumeFromMinEnable: boolean;
  consumeMessageOrderly: boolean;
  consumeTimeoutMinute: number;
  groupName: string;
  groupRetryPolicy?: RetryPolicy | null;
  groupSysFlag: number;
  notifyConsumerIdsChangedEnable: boolean;
  retryMaxTimes: number;
  retryQueueNums: number;
  subscriptionDataSet?:
    | {
        [k: string]: unknown;
      }[]
    | null;
  whichBrokerWhenConsumeSlowly: number;
}
export interface RetryPolicy {
  customizedRetryPolicy?: CustomizedRetryPolicy | null;
  exponentialRetryPolicy?: ExponentialRetryPolicy | null;
  /**
   * `CUSTOMIZED` or `EXPONENTIAL`.
   */
  type: string;
}
export interface CustomizedRetryPolicy {
  /**
   * The delay before each retry, in milliseconds.
   */
  next: number[];
}
export interface ExponentialRetryPolicy {
  initial: number;
  max: number;
  multiplier: number;
}
/**
 * The limits of a topic, group or user at one broker.
 */
export interface BrokerLimits {
  broker: string;
  /**
   * Null unless the name is a group's and the broker has flow control of cold reads.
   */
  coldReads: ColdReads | null;
  /**
   * The rates that apply, including the defaults. Unlimited quantities are omitted.
   */
  effective: {
    [k: string]: number;
  };
  hits: LimitHits[];
  /**
   * The name's own rates per second, by quantity. Null if the broker has no rate limits.
   */
  rates: {
    [k: string]: string;
  } | null;
}
/**
 * The thresholds are in bytes per 5 seconds.
 */
export interface ColdReads {
  defaultThreshold: number;
  enabled: boolean;
  /**
   * The group's own.
   */
  threshold: number | null;
}
/**
 * How often a limit has been hit.
 */
export interface LimitHits {
  delayed: number;
  lastLimitedAgoMs: number;
  operation: "send" | "consume" | "cold_read";
  rejected: number;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface BrokerLimitsList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: BrokerLimits[];
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface BrokerList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: Broker[];
}
/**
 * A topic's retention on one broker.
 */
export interface BrokerRetention {
  /**
   * The age from which unconsumed messages may be deleted. Null with tiered storage, for compacted and system topics, and
   * for brokers that delete unconsumed messages like any others.
   */
  backlog: Retention | null;
  broker: string;
  /**
   * `fileReservedTime`. Null for unlimited.
   */
  commitLogMs: number | null;
  effective: Retention;
  /**
   * How long after its last message a lite topic is deleted. Null if never.
   */
  liteExpiryMs: number | null;
  /**
   * Why that attribute has no effect, or would have none.
   */
  obstacle: RetentionObstacle | null;
  /**
   * The attribute `reserve.time`, whether or not it is in effect.
   */
  reserveHours: number | null;
}
/**
 * How long messages are kept.
 */
export interface Retention {
  /**
   * Null for unlimited.
   */
  ms: number | null;
  source: RetentionSource;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface BrokerRetentionList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: BrokerRetention[];
}
/**
 * The disk of a master, or of a slave while there is no master.
 */
export interface BrokerUsage {
  address: string;
  /**
   * The unconsumed messages of all topics.
   */
  backlogBytes: number;
  /**
   * The space for backlogs at the replica that has the least. Null with tiered storage.
   */
  backlogLimitBytes: number | null;
  broker: string;
  capacityBytes: number;
  /**
   * At that rate, the time until the first topic is rejected. Null if the space is not shrinking.
   */
  fullInMs: number | null;
  /**
   * How fast the rest of that space has shrunk in the last minutes.
   */
  growthBytesPerSecond: number;
  /**
   * When the broker measured its backlogs.
   */
  measured: number;
  /**
   * By any program.
   */
  usedBytes: number;
}
/**
 * What a change would do.
 */
export interface ChangePreview {
  /**
   * Whether the topic or group exists. Otherwise `settings` compares it with the defaults.
   */
  exists: boolean;
  ignored: IgnoredSetting[];
  losses: DataLoss[];
  /**
   * Why the change would be rejected.
   */
  rejection: string | null;
  settings: SettingDifference[];
  /**
   * The broker, or for a deletion the topic.
   */
  target: string;
}
/**
 * A setting that changes. In definitions, values are written as in the file.
 */
export interface SettingDifference {
  /**
   * `None` if it is removed.
   */
  after: string | null;
  /**
   * `None` if it was not set.
   */
  before: string | null;
  /**
   * The field or attribute.
   */
  name: string;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface ChangePreviewList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: ChangePreview[];
}
export interface ChangeResult {
  /**
   * The error message, or a remark that may be empty.
   */
  detail: string;
  ok: boolean;
  reason?: ErrorReason | null;
  target: string;
  /**
   * Present if the response of a server was lost, so that the change may have been made. Repeating it is safe.
   */
  unknown?: boolean;
}
/**
 * The result of a change for each broker, topic or message. A broker that is down fails with the reason `unregistered`.
 * The status is 200 even if some or all of them failed.
 */
export interface ChangeResults {
  results: ChangeResult[];
}
export interface ChangeRetentionRequest {
  /**
   * The new `reserve.time`. 0 removes it, so that the broker's default applies.
   */
  hours: number;
  topic: string;
}
export interface Client {
  address: string;
  clientId: string;
  group: string;
  /**
   * Whether it is part of a client library, broker or tool, such as a producer of traces.
   */
  internal: boolean;
  kind: ClientKind;
  language: string;
  /**
   * Brokers report this for producers only.
   */
  lastHeartbeat: number | null;
  version: string;
  /**
   * Present if the brokers report that it is connected through a proxy.
   */
  via?: Via | null;
}
/**
 * How a client is connected through a proxy.
 */
export interface Via {
  /**
   * Whether the client uses gRPC rather than the remoting protocol.
   */
  grpc: boolean;
  /**
   * The proxy's address for that protocol; null if the proxy has not announced itself.
   */
  proxy: string | null;
  /**
   * The language that a gRPC client reports.
   */
  sdkLanguage: string | null;
  /**
   * The version that a gRPC client reports.
   */
  sdkVersion: string | null;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface ClientList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: Client[];
}
export interface ClientSubscriptions {
  clientId: string;
  subscriptions: Subscription[];
}
export interface Subscription {
  expression: string;
  topic: string;
  /**
   * `TAG` or `SQL92`.
   */
  type: string;
}
export interface CloneOffsetsRequest {
  from: string;
  /**
   * The group that receives the offsets. Its consumers must be stopped.
   */
  group: string;
  /**
   * Defaults to all topics except retry topics.
   */
  topic?: string | null;
}
export interface ColdReadsRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  group: string;
  /**
   * Bytes per 5 seconds. Omit it to restore the brokers' default.
   */
  threshold?: number | null;
}
/**
 * The compacted logs of a topic on one broker.
 */
export interface Compaction {
  bytes: number;
  /**
   * The part of `bytes` that awaits compaction.
   */
  dirtyBytes: number;
  /**
   * 0 if no queue has been compacted.
   */
  lastCompacted: number;
  records: number;
  tombstones: number;
}
export interface ConfigChange {
  /**
   * Whether the rows without a problem were applied.
   */
  applied: boolean;
  /**
   * What is missing, such as a restart or a writable configuration file.
   */
  remark: string | null;
  rows: KeyChange[];
}
export interface KeyChange {
  from: string | null;
  key: string;
  /**
   * Why the new value cannot be applied.
   */
  problem: string | null;
  to: string;
}
export interface ConfigureBrokerRequest {
  address: string;
  /**
   * The new values by key. Nothing is applied if any of them is invalid.
   */
  changes: {
    [k: string]: string;
  };
  dryRun?: boolean;
}
export interface ConsumeRates {
  consumeMs: number;
  failedRate: number;
  okRate: number;
  pullMs: number;
  pullRate: number;
  topic: string;
}
/**
 * The parts of a message that a user writes. An edit keeps the parts that are omitted.
 */
export interface Content {
  body?: string | null;
  /**
   * The encoding of `body`. Defaults to `text`, and `json` is sent as text.
   */
  encoding?: "text" | "json" | "hex" | "base64" | "gbk" | "gb18030" | null;
  /**
   * Separated by spaces.
   */
  keys?: string | null;
  properties?: {
    [k: string]: string;
  } | null;
  tag?: string | null;
}
/**
 * The brokers that share a name, as their controller sees them.
 */
export interface ControlledGroup {
  /**
   * Empty if neither the controller nor a name server reports it.
   */
  cluster: string;
  masterEpoch: number;
  /**
   * The master's id; null if the group has no master.
   */
  masterId: number | null;
  name: string;
  /**
   * By rising id.
   */
  replicas: ControlledReplica[];
  syncStateSetEpoch: number;
}
export interface ControlledReplica {
  address: string;
  /**
   * Whether the controller receives its heartbeats.
   */
  alive: boolean;
  /**
   * Its id at the controller. The name servers list the master with the id 0 instead.
   */
  id: number;
  /**
   * Whether it is in the sync state set.
   */
  inSync: boolean;
  /**
   * How far its commit log is behind the master's. Null for the master.
   */
  lagBytes: number | null;
  /**
   * Whether it has `asyncLearner`, and so never joins the set.
   */
  learner: boolean;
}
export interface Controller {
  address: string;
  error?: Failure | null;
  /**
   * Its `controllerDLegerSelfId`; null with jRaft.
   */
  id: string | null;
  /**
   * Null for Apache RocketMQ, and unless `state` is `up`.
   */
  raptormqVersion: string | null;
  /**
   * Null while the first request to it is in flight.
   */
  state: ReplicaState | null;
}
export interface Failure {
  code: ErrorCode;
  message: string;
  reason?: ErrorReason | null;
}
/**
 * Controllers that elect one leader.
 */
export interface ControllerGroup {
  /**
   * Null if unknown.
   */
  brokerGroups: ControlledGroup[] | null;
  /**
   * Newest first. Null if unknown, and from RocketMQ's controllers, which keep no history.
   */
  elections: Election[] | null;
  /**
   * Why `source` did not report them.
   */
  error?: Failure | null;
  /**
   * The leader's address; null if no controller that responds knows one.
   */
  leader: string | null;
  members: Controller[];
  /**
   * Empty if none of them has ever responded.
   */
  name: string;
  /**
   * The controller that reported `brokerGroups` and `elections`. Unless it is the leader, they may be out of date.
   */
  source: string | null;
}
/**
 * A change of a group's master epoch.
 */
export interface Election {
  broker: string;
  /**
   * `firstMaster`, `connectionClosed`, `heartbeatTimeout`, `masterResigned`, `handover`, `operator`, `replicaReturned`,
   * `adopted`, `masterCutOff` or `unknown`.
   */
  cause: string;
  masterEpoch: number;
  /**
   * Null if no replica could be elected.
   */
  masterId: number | null;
  previousMasterId: number | null;
  /**
   * By the clock of the controller that led.
   */
  time: number;
  /**
   * Whether the new master was outside the sync state set, so that messages may have been lost.
   */
  unclean: boolean;
}
export interface ControllerList {
  /**
   * Name servers and brokers. The errors of controllers are in `rows`.
   */
  errors: ServerError[];
  /**
   * The findings of the overview that concern controller mode.
   */
  findings: Finding[];
  /**
   * Empty if no broker runs in controller mode.
   */
  rows: ControllerGroup[];
}
export interface Finding {
  /**
   * The address of the server that failed.
   */
  address?: string | null;
  /**
   * For a finding about a group's lag: the `code` of the cause on the group's page.
   */
  cause?: string | null;
  /**
   * A server's error message, an address or a list of names; may be empty.
   */
  detail: string;
  kind: FindingKind;
  level: FindingLevel;
  /**
   * For `deadLetters`: how many of them are neither resent nor dismissed.
   */
  open?: number | null;
  /**
   * The cause of the error in `detail`.
   */
  reason?: ErrorReason | null;
  subject: string;
  value: number | null;
  /**
   * Brokers that do not respond, and that `value` does not include.
   */
  without?: string[];
}
/**
 * Adds and overwrites. Users, policies and accounts that exist only on the targets are kept.
 */
export interface CopyAclRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  fromBroker: string;
  /**
   * The name servers of the source broker's cluster. Defaults to the cluster of the call.
   */
  fromNs?: string | null;
}
export interface DeadLetter {
  dismissed: Dismissal | null;
  message: Message;
  resent: Resend | null;
  state: DeadLetterState;
}
export interface Dismissal {
  time: number;
  user: string;
}
export interface Message {
  /**
   * For a dead letter: how often its group's application received it.
   */
  attempts: number | null;
  /**
   * Decompressed. Lists truncate it to 2 KiB, and `GET message` returns all of it.
   */
  body: string;
  bodyBytes: number;
  bodyCrc: number;
  bornHost: string;
  bornTime: number;
  broker: string;
  commitLogOffset: number;
  /**
   * The compression that the application applied to the body.
   */
  compression: "gzip" | "zlib" | "lz4" | "zstd" | null;
  encoding: "json" | "text" | "hex";
  flag: number;
  id: string;
  keys: string;
  offset: number;
  offsetId: string;
  properties: {
    [k: string]: string;
  };
  queueId: number;
  /**
   * The body as text, if it is GBK or Protobuf. Lists truncate this too.
   */
  readable: Readable | null;
  reconsumeTimes: number;
  storeHost: string;
  storeSize: number;
  storeTime: number;
  sysFlag: number;
  tag: string;
  topic: string;
  truncated: boolean;
}
/**
 * A body as text.
 */
export interface Readable {
  /**
   * The `encoding` with which sending `text` gives the same bytes again, if there is one.
   */
  encoding: "gbk" | "gb18030" | null;
  format: BodyFormat;
  isJson: boolean;
  /**
   * Null if Protobuf fields are shown by number.
   */
  messageType: string | null;
  problem: BodyProblem | null;
  /**
   * Protobuf is shown as JSON. Null if the body cannot be shown in this format.
   */
  text: string | null;
  truncated: boolean;
}
/**
 * The last resend of a dead letter.
 */
export interface Resend {
  /**
   * False while the copy is being sent, and if it is unknown whether it was stored.
   */
  confirmed: boolean;
  /**
   * How often it was resent.
   */
  count: number;
  edited: boolean;
  time: number;
  user: string;
  via: ResendRoute;
}
export interface DeadLetterCounts {
  dismissed: number;
  open: number;
  resent: number;
  /**
   * Open dead letters whose resend is not confirmed. They are resent only if they are named.
   */
  unconfirmed: number;
}
export interface DeadLetterGroup {
  group: Group;
  /**
   * Resent or dismissed dead letters on the brokers that respond.
   */
  handled: number;
  /**
   * Dead letters that are neither resent nor dismissed.
   */
  open: number | null;
}
export interface Group {
  /**
   * Present while only some of its brokers respond.
   */
  atLeast?: AtLeast | null;
  brokers: string[];
  consumeType: "" | "PUSH" | "PULL" | "POP";
  consumers: number | null;
  deadLetters: number | null;
  /**
   * Whether a connected member uses gRPC.
   */
  grpc: boolean;
  /**
   * The part of the lag that has been delivered, but not acknowledged.
   */
  inFlight: number | null;
  lag: number | null;
  lagSeconds: number | null;
  model: "" | "CLUSTERING" | "BROADCASTING";
  name: string;
  outRate: number | null;
  /**
   * Present while the group is paused at any broker.
   */
  pause?: GroupPause | null;
  topics: string[];
  type: "NORMAL" | "FIFO" | "SYSTEM";
  updated: number;
  /**
   * The oldest client version. This, `consumeType` and `model` are empty while no consumer is connected.
   */
  version: string;
}
/**
 * Where a group is paused, and for how long.
 */
export interface GroupPause {
  brokers: string[];
  /**
   * The latest end at these brokers. Null if the pause lasts until the group is resumed.
   */
  until: number | null;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface DeadLetterGroupList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: DeadLetterGroup[];
}
export interface DeadLetterPage {
  /**
   * Without the brokers in `errors`.
   */
  counts: DeadLetterCounts;
  /**
   * Continues with older dead letters. Null on the last page.
   */
  cursor: string | null;
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: DeadLetter[];
  /**
   * Stands for all dead letters that `counts` includes. Null if there are none.
   */
  selection: string | null;
}
export interface DecodeRequest {
  body?: string | null;
  /**
   * The encoding of `body`, as in a message. Defaults to `text`.
   */
  encoding?: string | null;
  format: BodyFormat;
  /**
   * The full name of a Protobuf message. Without it, fields are shown by number.
   */
  messageType?: string | null;
}
/**
 * How to read a body.
 */
export interface Decoder {
  format: BodyFormat;
  /**
   * The full name of a Protobuf message. Without it, fields are shown by number.
   */
  messageType: string | null;
}
/**
 * Identifies an item. It is displayed as its path in the file.
 */
export interface DefinitionChange {
  action: DefinitionAction;
  /**
   * Empty for a change at the name servers.
   */
  brokers: string[];
  kind: DefinitionKind;
  losses: DataLoss[];
  /**
   * The topic, group or user.
   */
  name: string;
  /**
   * The resource of a policy, or the topic of a pop mode.
   */
  resource?: string | null;
  settings: SettingDifference[];
  status: DefinitionStatus;
}
/**
 * A setting in the file that has no effect, whether or not it changes.
 */
export interface DefinitionWarning {
  brokers: string[];
  ignored: IgnoredSetting;
  kind: DefinitionKind;
  /**
   * The topic, group or user.
   */
  name: string;
  /**
   * The resource of a policy, or the topic of a pop mode.
   */
  resource?: string | null;
}
export interface DefinitionsFile {
  /**
   * The brokers that the file lacks because they are down.
   */
  errors: ServerError[];
  text: string;
  /**
   * The brokers that do not enforce their policies.
   */
  unenforced: string[];
}
/**
 * The changes that make the brokers match a file.
 */
export interface DefinitionsPlan {
  /**
   * The brokers that were compared.
   */
  brokers: string[];
  changes: DefinitionChange[];
  /**
   * Why applying the changes stopped, or did not have its effect.
   */
  error: string | null;
  /**
   * The brokers that were not compared because they are down.
   */
  errors: ServerError[];
  /**
   * A digest of the changes, with the values that they replace.
   */
  id: string;
  /**
   * The deletions that were not requested.
   */
  kept: DefinitionChange[];
  /**
   * What brokers said of the changes that were made, such as that a limit is not saved.
   */
  remarks: string[];
  /**
   * The ordered topics whose keys move to other queues.
   */
  reordered: string[];
  /**
   * The brokers that do not enforce the file's policies.
   */
  unenforced: string[];
  /**
   * Registered brokers that the file does not list.
   */
  unlisted: string[];
  warnings: DefinitionWarning[];
}
export interface DeleteAccountRequest {
  accessKey: string;
  brokers?: string[] | null;
  clusters?: string[] | null;
}
export interface DeleteDescriptorsRequest {
  name: string;
}
export interface DeleteGroupsRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  /**
   * @minItems 1
   * @maxItems 1000
   */
  groups: string[];
}
export interface DeleteOffsetsRequest {
  dryRun?: boolean;
  group: string;
  /**
   * No member of the group may subscribe to it.
   */
  topic: string;
}
export interface DeletePolicyRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  /**
   * Defaults to `Custom`. Requires `resource`.
   */
  policyType?: PolicyType | null;
  /**
   * If omitted, all of the user's entries are deleted.
   */
  resource?: string | null;
  subject: string;
}
export interface DeleteTopicsRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  /**
   * @minItems 1
   * @maxItems 1000
   */
  topics: string[];
}
export interface DeleteUserRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  username: string;
}
/**
 * The messages of a topic that a broker has deleted before a group had consumed them.
 */
export interface DeletedUnconsumed {
  broker: string;
  /**
   * When the broker counted the last ones.
   */
  lastDeleted: number;
  /**
   * Since the group and the topic were created. Seeks and purges do not count.
   */
  messages: number;
  topic: string;
}
export interface DeliveryEvent {
  /**
   * For a retry, the attempt that it becomes.
   */
  attempt: number | null;
  dueTime: number | null;
  kind:
    | "sent"
    | "due"
    | "committed"
    | "recalled"
    | "abandoned"
    | "retry"
    | "deadLettered"
    | "resent"
    | "skipped"
    | "rewound";
  /**
   * The copy that the event created, if the user has access to it.
   */
  location: MessageLocation | null;
  time: number;
}
/**
 * Where a message is stored.
 */
export interface MessageLocation {
  broker: string;
  /**
   * The message's `id`. With it, a resend, an export or a key's deletion leaves another message at this location alone.
   */
  id?: string | null;
  offset: number;
  queueId: number;
  topic: string;
}
export interface DescriptorSetInfo {
  messageTypes: string[];
  name: string;
  time: number;
  user: string;
}
export interface Diagnosis {
  blockedKeys: BlockedKeys;
  cause: LagCause;
  /**
   * The oldest unconsumed message of each queue with lag, the longest-waiting first.
   */
  heads: QueueHead[];
  /**
   * How the group reads its topics. Null if that is unknown.
   */
  mode: ReadMode | null;
  /**
   * Null until the console has watched the group for ten seconds. Unlike `outRate`, `consumed` counts a message when
   * the group has finished it, and only once.
   */
  rates: GroupRates | null;
}
export interface Subscribers {
  clients: string[];
  /**
   * Null for clients that do not subscribe to the topic.
   */
  expression: string | null;
}
/**
 * The oldest message of a queue that a group has not consumed.
 */
export interface QueueHead {
  broker: string;
  /**
   * The client that holds the queue, if it is known.
   */
  client: string | null;
  inFlight: number | null;
  /**
   * Whether an orderly consumer's listener has not returned from it. Skipping does not interrupt the listener, which
   * keeps the queue until it returns or the client is restarted.
   */
  isHanging: boolean;
  /**
   * The lag of the queue, and how much of it is in flight. Both include this message.
   */
  lag: number;
  /**
   * The lite topic of `topic` that the offset belongs to.
   */
  liteTopic?: string | null;
  mode: ReadMode | null;
  offset: number;
  /**
   * -1 in a lite topic.
   */
  queueId: number;
  topic: string;
  /**
   * The time since the message was stored.
   */
  waitingSeconds: number | null;
}
/**
 * The limit that slows a group down.
 */
export interface Throttle {
  broker: string;
  limit: "topic" | "group" | "coldRead";
  /**
   * The topic or group that has the limit.
   */
  name: string;
}
/**
 * Messages per second over the last minute.
 */
export interface GroupRates {
  /**
   * Messages that left the group's lag.
   */
  consumed: number;
  /**
   * Messages that were sent to the group's topics.
   */
  produced: number;
}
export interface DiffDefinitionsRequest {
  /**
   * The file in Base64.
   */
  body: string;
  /**
   * Includes the deletion of what the file lacks.
   */
  delete?: boolean;
}
/**
 * Exactly one of `messages` and `selection` is required.
 */
export interface DismissRequest {
  group: string;
  /**
   * @minItems 1
   * @maxItems 1000
   */
  messages?: MessageLocation[] | null;
  /**
   * From `GET deadletters`. Its open dead letters are dismissed.
   */
  selection?: string | null;
  /**
   * Returns dismissed dead letters to their previous state.
   */
  undo?: boolean;
}
export interface DrainRequest {
  /**
   * The name of the broker group.
   */
  broker: string;
  /**
   * True for `mqadmin wipeWritePerm`, and false for `addWritePerm`.
   */
  drained: boolean;
}
export interface ElectMasterRequest {
  /**
   * The name of the broker group.
   */
  broker: string;
  /**
   * The address of a controller. Required only if several groups of controllers list this broker name.
   */
  controller?: string | null;
  /**
   * The new master's id at the controller. It must be in the sync state set.
   */
  id: number;
}
/**
 * The body of a failed call.
 */
export interface ErrorResponse {
  error: Failure;
}
export interface ExportRequest {
  format: ExportFormat;
  /**
   * @minItems 1
   * @maxItems 10000
   */
  messages: MessageLocation[];
  /**
   * Adds `readableBody` for GBK and Protobuf bodies, and the column `bodyEncoding` to a table that has binary bodies.
   */
  readable?: boolean;
  /**
   * The zone of the times in a table, such as `Asia/Shanghai`. Defaults to the server's.
   */
  timeZone?: string | null;
}
export interface FindResult {
  /**
   * The brokers that responded.
   */
  brokers: string[];
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  /**
   * Newest first. A message, its retries and its dead letters are one row.
   */
  rows: FoundMessage[];
  /**
   * What was looked up in the index of keys and ids. Bodies are not searched.
   */
  terms: string[];
  /**
   * Whether more messages may match.
   */
  truncated: boolean;
}
export interface FoundMessage {
  /**
   * When a timer or delayed message is due.
   */
  dueTime: number | null;
  id: string;
  keys: string;
  /**
   * Null until the message reaches its topic. Refer to it by `topic` and `id` until then.
   */
  location: MessageLocation | null;
  /**
   * Null if it could not be read.
   */
  message: Message | null;
  sentTime: number;
  status: "stored" | "scheduled" | "recalled" | "open" | "rolledBack" | "abandoned" | "undecided" | "expired";
  tag: string;
  /**
   * The topic that the producer sent to.
   */
  topic: string;
}
/**
 * The query parameters with which the identity provider redirected the browser to the console.
 */
export interface FinishSsoRequest {
  code?: string | null;
  /**
   * The provider's error, if there is no code.
   */
  error?: string | null;
  state: string;
}
export interface ForgetBrokerRequest {
  /**
   * The `host:port` of a master or slave that is no longer registered with the name servers.
   */
  address: string;
}
export interface FormatList {
  /**
   * Oldest first. If several have a message type, the newest is used.
   */
  descriptorSets: DescriptorSetInfo[];
  topics: {
    [k: string]: Decoder;
  };
}
export interface GrantRoleRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  dryRun?: boolean;
  /**
   * Required for a consumer.
   */
  group?: string | null;
  /**
   * Whether a consumer may also reply to request messages.
   */
  reply?: boolean;
  role: "producer" | "consumer";
  /**
   * Limits new entries to these addresses and networks.
   */
  sourceIps?: string[] | null;
  /**
   * A name that ends in `*` is a prefix.
   */
  topics: string[];
  /**
   * Whether the user may write traces. Defaults to true.
   */
  trace?: boolean | null;
  traceTopic?: string | null;
  username: string;
}
/**
 * A consumer group's settings on one broker, with RocketMQ's field names.
 */
export interface GroupConfigPatch {
  attributes?: {
    [k: string]: string;
  };
  brokerId?: number;
  consumeBroadcastEnable?: boolean;
  consumeEnable?: boolean;
  consumeFromMinEnable?: boolean;
  consumeMessageOrderly?: boolean;
  consumeTimeoutMinute?: number;
  groupName?: string;
  groupRetryPolicy?: RetryPolicy | null;
  groupSysFlag?: number;
  notifyConsumerIdsChangedEnable?: boolean;
  retryMaxTimes?: number;
  retryQueueNums?: number;
  subscriptionDataSet?:
    | {
        [k: string]: unknown;
      }[]
    | null;
  whichBrokerWhenConsumeSlowly?: number;
}
export interface GroupDelivery {
  /**
   * The attempt that is in flight, is next or has succeeded. The first delivery is attempt 1.
   */
  attempt: number | null;
  /**
   * For a `waiting` message: why the group is behind, as its page says. Only the first 16 such groups have one.
   */
  cause: LagCause | null;
  /**
   * Oldest first. Brokers do not record when a message is consumed.
   */
  events: DeliveryEvent[];
  group: string;
  /**
   * gRPC consumers pop.
   */
  mode: "pull" | "orderly" | "broadcast" | "pop" | "popOrderly" | null;
  /**
   * When a retry is due, or when a popped message becomes visible again.
   */
  nextTime: number | null;
  online: boolean;
  /**
   * Why the state is `unknown` or `skipped`, or a qualification of another state.
   */
  reason:
    | "startedLater"
    | "offsetReset"
    | "skippedByOperator"
    | "uncommitted"
    | "queueNotReadable"
    | "currentSubscription"
    | "unsupportedBroker"
    | "noHistory"
    | "offsetJumped"
    | "subscriptionChanged"
    | "broadcast"
    | "notSubscribed"
    | "noMaster"
    | "brokerUnavailable"
    | "notIndexed"
    | "searchLimit"
    | "untracked"
    | "queueExpired"
    | "mayBeDiscarded"
    | "compacted"
    | "retriesExpired"
    | "queueMoved"
    | null;
  state: "waiting" | "inFlight" | "retrying" | "deadLettered" | "filtered" | "skipped" | "consumed" | "unknown";
  /**
   * The expression that filtered the message out.
   */
  subscription: string | null;
}
export interface GroupDetail {
  clients: Client[];
  configs: BrokerGroupConfig[];
  /**
   * What the group has missed. Only brokers of RaptorMQ 2.0.0 or later count that.
   */
  deletedUnconsumed: DeletedUnconsumed[];
  diagnosis: Diagnosis;
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  /**
   * How the group's members disagree, as on the dashboard.
   */
  findings: Finding[];
  group: Group;
  /**
   * Each client's subscriptions if they differ; otherwise empty.
   */
  inconsistent: ClientSubscriptions[];
  /**
   * Only a console has thresholds.
   */
  monitor: Monitor | null;
  queues: QueueProgress[];
  subscriptions: Subscription[];
  /**
   * The retries that are not part of the lag yet. Null unless all brokers have counted them.
   */
  waitingRetries: number | null;
  /**
   * The part of them that was counted.
   */
  waitingRetriesAtLeast: number;
}
/**
 * A consumer group's alert thresholds: the minimum number of consumers and the maximum lag.
 */
export interface Monitor {
  maxDiffTotal: number;
  minCount: number;
}
/**
 * A consumer group's progress in one queue.
 */
export interface QueueProgress {
  broker: string;
  brokerOffset: number;
  /**
   * The client that the queue is assigned to. Empty if it is unassigned; null if a member did not report its queues.
   */
  client: string | null;
  consumerOffset: number;
  /**
   * The part of the lag that was delivered and is not committed or acknowledged yet. Null if the broker does not
   * report it.
   */
  inFlight: number | null;
  lag: number;
  /**
   * The age of the oldest unconsumed message.
   */
  lagSeconds: number | null;
  lastConsumed: number;
  queueId: number;
  /**
   * Whether the queue has lag and a consumer, but its offset has not advanced for a minute.
   */
  stuck: boolean;
  topic: string;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface GroupList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: Group[];
}
/**
 * A group's mode for one topic at one broker. It applies to consumers that let the brokers assign their queues.
 */
export interface GroupMode {
  broker: string;
  /**
   * Whether it is the broker's `defaultMessageRequestMode`.
   */
  isDefault: boolean;
  mode: RequestMode;
  /**
   * The number of other members whose queues each member also pops; 0 for all queues.
   */
  sharedMembers: number;
  topic: string;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface GroupModeList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: GroupMode[];
}
export interface LiteGroupLag {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  /**
   * In all lite topics. Null if a broker did not respond.
   */
  lag: number | null;
  /**
   * The age of the oldest unconsumed message. Null if a broker did not respond.
   */
  lagSeconds: number | null;
  /**
   * The hundred lite topics with the most lag.
   */
  rows: LiteTopicLag[];
}
export interface LiteTopicLag {
  broker: string;
  lag: number;
  lagSeconds: number | null;
  liteTopic: string;
}
export interface LiteSubscriber {
  /**
   * `*` for a wildcard group.
   */
  clientId: string;
  group: string;
}
export interface LiteTopic {
  broker: string;
  lastProduced: number;
  maxOffset: number;
  minOffset: number;
  subscribers: LiteSubscriber[];
}
/**
 * A queue of a static topic, as clients see it.
 */
export interface LogicalQueue {
  queueId: number;
  /**
   * The physical queues that store it, oldest first. The last one is at its leader. Empty if no broker reports it.
   */
  segments: QueueSegment[];
}
export interface QueueSegment {
  broker: string;
  /**
   * The logical offset of its first message. Null until a remapping has finished.
   */
  logicalOffset: number | null;
  queueId: number;
}
export interface LoginRequest {
  password: string;
  user: string;
}
export interface MessageDetail {
  /**
   * Present if the topic is compacted.
   */
  compacted?: boolean;
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  /**
   * A message that has not reached its topic yet is in a system topic.
   */
  message: Message;
  /**
   * Null if it could not be determined.
   */
  state: MessageState | null;
  /**
   * What RocketMQ's tools report. They compare only offsets, so a dead letter counts as `CONSUMED`. Use `state`.
   */
  tracks: Track[];
}
export interface MessageState {
  /**
   * When a timer or delayed message is due.
   */
  dueTime: number | null;
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  /**
   * What happened before any group received the message, oldest first.
   */
  events: DeliveryEvent[];
  groups: GroupDelivery[];
  /**
   * Whether groups are omitted because the user has no access to them.
   */
  hasOtherGroups: boolean;
  /**
   * Groups receive a message once it is `stored`. If it has `expired`, only retries or dead letters remain.
   */
  status: "stored" | "scheduled" | "recalled" | "open" | "rolledBack" | "abandoned" | "undecided" | "expired";
  /**
   * The topic that the producer sent to.
   */
  topic: string;
}
/**
 * The consumption state of a message in one group.
 */
export interface Track {
  /**
   * The error that prevented the state from being determined.
   */
  cause: string | null;
  group: string;
  state:
    | "CONSUMED"
    | "CONSUMED_BUT_FILTERED"
    | "PULL"
    | "NOT_CONSUME_YET"
    | "NOT_ONLINE"
    | "CONSUME_BROADCASTING"
    | "UNKNOWN";
}
export interface MonitorRequest {
  group: string;
  /**
   * Omit it to remove the thresholds.
   */
  monitor?: Monitor | null;
}
/**
 * The request of a call without arguments.
 */
export interface NoArguments {
  [k: string]: never;
}
/**
 * A broker on which a group's offsets in a topic are deleted.
 */
export interface OffsetDeletion {
  broker: string;
  /**
   * The unconsumed messages, including unacknowledged pops and their retries.
   */
  lag: number;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface OffsetDeletionList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: OffsetDeletion[];
}
/**
 * The offsets of a queue before and after a reset. Moving forward skips messages, and moving back redelivers them.
 */
export interface OffsetReset {
  broker: string;
  from: number;
  queueId: number;
  to: number;
}
/**
 * The queues of a reset, and the servers whose queues are missing.
 */
export interface OffsetResetList {
  /**
   * The most retries and unacknowledged pops that are discarded too. Null if a broker does not report them.
   */
  discardedAtMost: number | null;
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  /**
   * Like `skipped`, for the messages that the group gets again.
   */
  repeated: number | null;
  rows: OffsetReset[];
  /**
   * The most messages that the group skips. It ignores the group's filter. Null for static and lite topics.
   */
  skipped: number | null;
}
export interface Overview {
  /**
   * Present while only some brokers respond.
   */
  atLeast?: AtLeast | null;
  brokers: Broker[];
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  /**
   * Most severe first.
   */
  findings: Finding[];
  groupCount: number | null;
  /**
   * Without traces, retries and other messages of internal topics.
   */
  inRate: number | null;
  lag: number | null;
  outRate: number | null;
  topGroups: Group[];
  topTopics: Topic[];
  topicCount: number | null;
}
export interface Topic {
  /**
   * Present while only some of its brokers respond.
   */
  atLeast?: AtLeast | null;
  /**
   * Present if it stores a batch as one record.
   */
  batched?: boolean;
  brokers: string[];
  /**
   * An estimate.
   */
  bytes: number | null;
  /**
   * Present if it retains the last message of each key. `messages` and `lag` then include removed messages.
   */
  compacted?: boolean;
  groups: number | null;
  inRate: number | null;
  lag: number | null;
  lastProduced: number | null;
  messages: number | null;
  name: string;
  outRate: number | null;
  queues: number | null;
  /**
   * Present if timer messages wait for their delivery time. They are not part of `messages`.
   */
  scheduled?: number | null;
  /**
   * Present if clients see logical queues, which can move between brokers.
   */
  static?: boolean;
  type:
    | "UNSPECIFIED"
    | "NORMAL"
    | "DELAY"
    | "FIFO"
    | "TRANSACTION"
    | "MIXED"
    | "PRIORITY"
    | "LITE"
    | "RETRY"
    | "DLQ"
    | "SYSTEM";
  /**
   * Present if it has more write queues than read queues.
   */
  unread?: UnreadQueues | null;
}
/**
 * Write queues beyond `readQueueNums`. No consumer is assigned to them.
 */
export interface UnreadQueues {
  brokers: string[];
  /**
   * The messages in them, on the brokers that respond.
   */
  messages: number;
  queues: number;
}
export interface ParentTopic {
  /**
   * The number of lite topics. Null if a broker did not respond.
   */
  count: number | null;
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  /**
   * The requested lite topic, on each broker that has its messages or should get them.
   */
  found: LiteTopic[];
  /**
   * The groups that are bound to the topic.
   */
  groups: string[];
}
export interface PreviewPurgeRequest {
  clusters?: string[] | null;
  /**
   * The id of a purge to resume.
   */
  id?: number | null;
  topic: string;
}
export interface ProxyList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: RunningProxy[];
  /**
   * The brokers that do not report their proxies: Apache RocketMQ.
   */
  unreported: string[];
}
/**
 * A running proxy.
 */
export interface RunningProxy {
  bootTime: number;
  /**
   * The brokers that it is connected to.
   */
  brokers: string[];
  grpcAddress: string;
  grpcClients: number;
  /**
   * Whether it runs in a broker's process.
   */
  local: boolean;
  /**
   * Its `proxyName`.
   */
  name: string;
  /**
   * Null if it has no remoting port.
   */
  remotingAddress: string | null;
  remotingClients: number;
  version: string;
}
/**
 * What a purge would remove.
 */
export interface PurgePreview {
  brokers: PurgedBroker[];
  /**
   * The id to purge with. Repeating a purge with the same id removes nothing more at the groups that have made it.
   */
  id: number;
  /**
   * Whether this only completes an earlier purge, which some groups have made.
   */
  isResumed: boolean;
  /**
   * The messages in the queues of the groups that are still to be purged.
   */
  messages: number;
}
/**
 * A broker group that has the topic.
 */
export interface PurgedBroker {
  broker: string;
  /**
   * The group has made this purge, and keeps its messages.
   */
  isPurged: boolean;
  /**
   * The id of its last purge, which is also the time at which that purge was planned.
   */
  lastPurge: number | null;
  messages: number;
}
export interface PurgeRequest {
  clusters?: string[] | null;
  /**
   * The id from the preview.
   */
  id: number;
  topic: string;
}
export interface Replica {
  /**
   * For a missing member, its address in `dLegerPeers` or at the controller; empty in other modes.
   */
  address: string;
  /**
   * Its broker id; null for a missing member.
   */
  id: number | null;
  /**
   * Whether the controller or else the master counts this slave as in sync. Null for a master, and if neither can tell.
   */
  inSync: boolean | null;
  /**
   * How far a slave's commit log is behind its master's, or a standby's behind its source's.
   */
  lagBytes: number | null;
  /**
   * Whether it has `asyncLearner` in controller mode, and so is never in sync.
   */
  learner: boolean;
  /**
   * Its `dLegerSelfId`, or its id at the controller.
   */
  peer: string | null;
  /**
   * Null for a missing member.
   */
  role: ReplicaRole | null;
  state: ReplicaState;
}
/**
 * The brokers that share a name.
 */
export interface ReplicaGroup {
  cluster: string;
  /**
   * Whether controllers elect the master.
   */
  controlled: boolean;
  /**
   * Whether the members elect their master.
   */
  dledger: boolean;
  /**
   * The master epoch. RaptorMQ brokers report it in DLedger and controller mode, and so do controllers.
   */
  epoch: number | null;
  /**
   * The master first.
   */
  members: Replica[];
  name: string;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface ReplicaGroupList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: ReplicaGroup[];
}
export interface ResendAllRequest {
  /**
   * The consumer for `direct`. Defaults to any connected one.
   */
  clientId?: string | null;
  group: string;
  /**
   * The most that this call resends. Defaults to 1000.
   */
  limit?: number | null;
  /**
   * From `GET deadletters`, or from the previous call.
   */
  selection: string;
  via: ResendRoute;
}
export interface ResendProgress {
  /**
   * Dead letters that stay open, and brokers that were skipped.
   */
  failures: ResendResult[];
  /**
   * Open dead letters that were not attempted yet, without those of skipped brokers.
   */
  remaining: number;
  resent: number;
  /**
   * Repeat the call with this to continue. Null at the end.
   */
  selection: string | null;
}
export interface ResendResult {
  /**
   * The error message, the status of the send, or the consumer's result.
   */
  detail: string;
  ok: boolean;
  /**
   * The earlier resend, if `reason` is `alreadyResent`.
   */
  previous: Resend | null;
  reason: ResendReason | null;
  target: string;
}
export interface ResendRequest {
  /**
   * The consumer for `direct`. Defaults to any connected one.
   */
  clientId?: string | null;
  /**
   * Not allowed with `direct`.
   */
  edit?: Content | null;
  /**
   * Required unless `via` is `topic`.
   */
  group?: string | null;
  /**
   * @minItems 1
   * @maxItems 1000
   */
  messages: MessageLocation[];
  /**
   * Only with `via` `topic`: the topic for the copies, instead of each message's original topic. Dead letters then stay
   * open.
   */
  topic?: string | null;
  /**
   * Skips messages whose last resend is later than this time. With 0, none is resent twice. Resends of other messages than
   * dead letters are remembered for an hour, until the console restarts.
   */
  unlessResentAfter?: number | null;
  via: ResendRoute;
}
/**
 * The result for each message. The status is 200 even if some or all of them failed.
 */
export interface ResendResults {
  results: ResendResult[];
}
export interface ResendRoutes {
  /**
   * The values of `via` with which `message/resend` can reach the group now.
   */
  routes: ResendRoute[];
}
export interface ResetOffsetsRequest {
  /**
   * With `queueId`, resets only that queue.
   */
  broker?: string | null;
  dryRun?: boolean;
  group: string;
  /**
   * The offset of the next message to consume, in place of `time`. Requires `broker` and `queueId`.
   */
  offset?: number | null;
  queueId?: number | null;
  /**
   * 0 resets to the first message, and -1 to the end. Required unless `offset` is given.
   */
  time?: number | null;
  topic: string;
}
/**
 * What a change of retention would do on one broker.
 */
export interface RetentionPreview {
  broker: string;
  /**
   * Their size, extrapolated in queues with more than 1,000 of them. Null if the broker does not tell.
   */
  bytes: number | null;
  from: Retention;
  /**
   * The groups that have not consumed all of them.
   */
  groups: UnconsumedMessages[];
  /**
   * Whether they can become unreadable at once. Otherwise they stay until their files are deleted.
   */
  immediate: boolean;
  /**
   * The readable messages that are older than the new retention.
   */
  messages: number;
  /**
   * Why the change would be rejected.
   */
  obstacle: RetentionObstacle | null;
  to: Retention;
}
export interface UnconsumedMessages {
  group: string;
  /**
   * Counted from the group's offsets, without regard to its filter. Null for lite and broadcasting groups, which have no
   * offsets in the topic's queues.
   */
  messages: number | null;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface RetentionPreviewList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: RetentionPreview[];
}
export interface RevokeRoleRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  dryRun?: boolean;
  group?: string | null;
  role: "producer" | "consumer";
  topics?: string[] | null;
  traceTopic?: string | null;
  username: string;
}
/**
 * What a consumer reports about itself.
 */
export interface RunningInfo {
  properties: {
    [k: string]: string;
  };
  queues: AssignedQueue[];
  rates: ConsumeRates[];
  stack: string | null;
  subscriptions: Subscription[];
}
export interface SaveAccountRequest {
  accessKey: string;
  admin?: boolean | null;
  brokers?: string[] | null;
  clusters?: string[] | null;
  defaultGroupPerm?: string | null;
  defaultTopicPerm?: string | null;
  groupPerms?: string[] | null;
  mode?: SaveMode | null;
  /**
   * If omitted, an existing account keeps its secret key.
   */
  secretKey?: string | null;
  topicPerms?: string[] | null;
  /**
   * The empty string removes the address.
   */
  whiteRemoteAddress?: string | null;
}
export interface SaveDescriptorsRequest {
  /**
   * The output of `protoc --include_imports --descriptor_set_out`, in Base64.
   */
  body: string;
  /**
   * A set with this name is replaced.
   */
  name: string;
}
export interface SaveGroupRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  /**
   * The fields to change. The others keep their values on each broker.
   */
  config?: GroupConfigPatch | null;
  group: string;
  mode?: SaveMode | null;
}
export interface SaveLimitsRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  /**
   * `*` sets the defaults of the scope.
   */
  name: string;
  /**
   * Replaces the name's rates. The keys are `sendMessages`, `sendBytes`, `consumeMessages` and `consumeBytes`. A value
   * is a number per second, for bytes also with `KiB`, `MiB` or `GiB`, or `unlimited`.
   */
  rates: {
    [k: string]: string;
  };
  scope: LimitScope;
}
export interface SaveModeRequest {
  group: string;
  mode: RequestMode;
  /**
   * The number of other members whose queues each member also pops. 0, the default, means all queues.
   */
  sharedMembers?: number | null;
  topic: string;
}
export interface SavePolicyRequest {
  actions: string[];
  brokers?: string[] | null;
  clusters?: string[] | null;
  decision: Decision;
  /**
   * With `create`, an existing entry for the resource keeps its actions. Otherwise it is replaced.
   */
  mode?: SaveMode | null;
  /**
   * Defaults to `Custom`.
   */
  policyType?: PolicyType | null;
  /**
   * Such as `Topic:name`, `Group:prefix*` or `*`.
   */
  resource: string;
  sourceIps?: string[] | null;
  /**
   * `User:name`.
   */
  subject: string;
}
export interface SaveSettingsRequest {
  /**
   * Is added to the list unless `nameServers` is given too.
   */
  current?: string | null;
  /**
   * Is added to the list unless `proxies` is given too.
   */
  currentProxy?: string | null;
  nameServers?: string[] | null;
  proxies?: string[] | null;
  useTls?: boolean | null;
  useVipChannel?: boolean | null;
}
export interface SaveTopicRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  /**
   * Creates a topic that retains the last message of each key. The policy of an existing topic cannot be changed.
   */
  compacted?: boolean;
  /**
   * Seconds for which a repeated send is stored only once; 0 turns that off. If omitted, it stays as it is.
   */
  dedupWindowSeconds?: number | null;
  /**
   * Minutes after its last message at which a lite topic is deleted; 0 for never. If omitted, it stays as it is.
   */
  liteExpirationMinutes?: number | null;
  /**
   * If omitted, an existing topic keeps its message type.
   */
  messageType?: MessageType | null;
  mode?: SaveMode | null;
  /**
   * If omitted, it stays as it is.
   */
  order?: boolean | null;
  /**
   * A bit set: 2 allows writing, and 4 allows reading.
   */
  perm?: number | null;
  /**
   * This, `writeQueues` and `perm` are required for a new topic. If one is omitted, each broker keeps its own value.
   */
  readQueues?: number | null;
  topic: string;
  writeQueues?: number | null;
}
/**
 * An existing user keeps the values that are omitted.
 */
export interface SaveUserRequest {
  brokers?: string[] | null;
  clusters?: string[] | null;
  mode?: SaveMode | null;
  password?: string | null;
  userStatus?: UserStatus | null;
  userType?: UserType | null;
  username: string;
}
export interface SaveWhiteListRequest {
  addresses: string[];
  brokers?: string[] | null;
  clusters?: string[] | null;
}
/**
 * At most one of `delayLevel`, `deliverAt`, `orderKey`, `transaction`, `priority` and `liteTopic` may be set.
 */
export interface SendRequest {
  body?: string | null;
  copies?: number | null;
  delayLevel?: number | null;
  deliverAt?: number | null;
  /**
   * The encoding of `body`. Defaults to `text`, and `json` is sent as text.
   */
  encoding?: "text" | "json" | "hex" | "base64" | "gbk" | "gb18030" | null;
  /**
   * Separated by spaces.
   */
  keys?: string | null;
  liteTopic?: string | null;
  /**
   * Hashes `orderKey` as the producers of this protocol do. Defaults to `remoting`.
   */
  orderHash?: OrderHash | null;
  orderKey?: string | null;
  priority?: number | null;
  properties?: {
    [k: string]: string;
  } | null;
  tag?: string | null;
  topic: string;
  /**
   * Whether to write a message trace.
   */
  trace?: boolean;
  /**
   * Sends the message in a transaction with this outcome.
   */
  transaction?: TransactionOutcome | null;
}
export interface SendResult {
  /**
   * Why the remaining copies were not sent.
   */
  error: string | null;
  rows: SentMessage[];
  /**
   * Why the messages may overtake other messages with their `orderKey`.
   */
  warning: string | null;
}
export interface SentMessage {
  broker: string;
  id: string;
  offset: number;
  queueId: number;
  status: string;
  topic: string;
}
export interface Series {
  /**
   * For each measurement, one value per time; null where it is unknown.
   */
  columns: {
    [k: string]: (number | null)[];
  };
  times: number[];
}
export interface SessionInfo {
  /**
   * The commit that the console was built from, or `unknown`.
   */
  commit: string;
  /**
   * The value for the `X-XSRF-TOKEN` header.
   */
  csrf: string;
  current: string;
  loginRequired: boolean;
  nameServers: string[];
  /**
   * Patterns of the topics and groups whose messages the user may read and change; `["*"]` for all.
   */
  resources: string[];
  /**
   * Null if the caller must log in. If login is disabled, everyone is an admin.
   */
  role: Role | null;
  /**
   * Whether users can log in through an identity provider.
   */
  singleSignOn: boolean;
  traceTopic: string;
  /**
   * The name of a user of the identity provider begins with `oidc:`.
   */
  user: string | null;
  /**
   * The console's RaptorMQ version.
   */
  version: string;
}
export interface Settings {
  current: string;
  currentProxy: string;
  /**
   * One entry for each cluster: `host:port;host:port`.
   */
  nameServers: string[];
  proxies: string[];
  useTls: boolean;
  useVipChannel: boolean;
}
export interface SkipMessageRequest {
  broker: string;
  /**
   * Whether to keep the message as a dead letter of the group.
   */
  deadLetter?: boolean;
  group: string;
  /**
   * For a lite group, the lite topic of `topic` that has the message.
   */
  liteTopic?: string | null;
  /**
   * Nothing is changed unless this message blocks a key, or is the group's oldest unconsumed one in the queue.
   */
  offset: number;
  /**
   * -1 with `liteTopic`.
   */
  queueId: number;
  topic: string;
}
export interface Span {
  clientHost: string;
  costMs: number | null;
  /**
   * Whether a transaction check ended the transaction.
   */
  fromCheck: boolean;
  group: string;
  kind: SpanKind;
  retries: number;
  /**
   * For a transaction, `COMMIT_MESSAGE`, `ROLLBACK_MESSAGE` or `UNKNOW`. Otherwise `success`, `failed`, `timeout`,
   * `exception`, `returnedNull` or `unknown`. The status of the last attempt is the cause of a dead letter.
   */
  status: string;
  storeHost: string;
  time: number;
  topic: string;
}
export interface SsoRedirect {
  /**
   * The identity provider's page, to which the browser must go.
   */
  url: string;
}
export interface TombstoneRequest {
  /**
   * Any message with the key. The tombstone is sent to its queue.
   */
  message: MessageLocation;
}
/**
 * What a topic holds at one broker. Sizes are estimates.
 */
export interface TopicAtBroker {
  /**
   * Its messages that some group has not consumed.
   */
  backlogBytes: number;
  broker: string;
  /**
   * Its messages on this disk, consumed or not.
   */
  bytes: number;
  /**
   * The groups that have a backlog. The first has the oldest message.
   */
  groups: Backlog[];
  /**
   * How fast the backlog has grown in the last minutes.
   */
  growthBytesPerSecond: number;
  /**
   * The backlog, with its groups' retries and dead letters, in percent of the size at which sends are rejected.
   */
  limitPercent: number | null;
  /**
   * Why sends are rejected now.
   */
  rejection: string | null;
  /**
   * The part of the backlog that has outlived the commit log.
   */
  sideLogBytes: number;
  topic: string;
}
/**
 * A topic's route and configuration on one broker.
 */
export interface TopicBroker {
  /**
   * By broker id; 0 is the master.
   */
  addresses: {
    [k: string]: string;
  };
  /**
   * Null if the broker does not respond.
   */
  attributes: {
    [k: string]: string;
  } | null;
  broker: string;
  cluster: string;
  /**
   * Present if the topic is compacted and the broker is RaptorMQ's.
   */
  compaction?: Compaction | null;
  /**
   * Present if repeated sends are stored only once.
   */
  dedupWindowSeconds?: number | null;
  /**
   * Present if the topic's lite topics expire.
   */
  liteExpirationMinutes?: number | null;
  messageType: MessageType | null;
  order: boolean | null;
  perm: number;
  readQueues: number;
  /**
   * The attribute `reserve.time`. Present if it is in effect and limits retention.
   */
  reserveTimeMs?: number | null;
  /**
   * The permission in the route that clients get. A drain or `brokerPermission` makes it less than `perm`.
   */
  routePerm: number;
  /**
   * The topic's size in tiered storage. Present if the broker has it.
   */
  tieredBytes?: number | null;
  writeQueues: number;
}
export interface TopicDetail {
  brokers: TopicBroker[];
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  groups: TopicGroup[];
  /**
   * Present if the topic is static. All other queue ids and offsets are those of its physical queues.
   */
  logicalQueues?: LogicalQueue[] | null;
  queues: TopicQueue[];
  /**
   * Present if all of its brokers have measured it. Otherwise `topic.bytes` assumes their average message size.
   */
  size?: TopicSize | null;
  topic: Topic;
}
/**
 * A consumer group's progress in one topic.
 */
export interface TopicGroup {
  /**
   * Present while only some of the topic's brokers respond.
   */
  atLeast?: AtLeast | null;
  group: string;
  lag: number | null;
  lastConsumed: number;
  queues: QueueProgress[];
}
export interface TopicQueue {
  broker: string;
  lastProduced: number;
  maxOffset: number;
  minOffset: number;
  queueId: number;
}
/**
 * The size of a topic's readable messages, including those in the bucket.
 */
export interface TopicSize {
  bytes: number;
  counts: SizeHistogram;
  /**
   * False if a part was extrapolated from a sample or from the bucket's average.
   */
  exact: boolean;
}
export interface TopicFormatRequest {
  /**
   * Without it, the format of each body is detected.
   */
  format?: BodyFormat | null;
  /**
   * The full name of a Protobuf message.
   */
  messageType?: string | null;
  topic: string;
}
/**
 * A list, and the servers whose rows are missing from it.
 */
export interface TopicList {
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  rows: Topic[];
}
export interface Trace {
  /**
   * The message and its copies in retry and dead-letter topics, oldest first.
   */
  chain: Message[];
  /**
   * The servers that could not be queried, each with its first error.
   */
  errors: ServerError[];
  spans: Span[];
}
export interface Usage {
  brokers: BrokerUsage[];
  /**
   * RocketMQ's brokers, and RaptorMQ's before 2.0.0, are here with the reason `unsupported`.
   */
  errors: ServerError[];
  /**
   * The largest backlog first.
   */
  topics: TopicAtBroker[];
}
export interface Verdict {
  /**
   * What the user's policies say.
   */
  allowed: boolean;
  /**
   * False if the broker is known not to check permissions. It then accepts requests that the policies deny.
   */
  enforced: boolean;
  /**
   * The deciding entry if `reason` is `policy`.
   */
  policy: PolicyEntry | null;
  reason: VerdictReason;
}
/**
 * The response of each GET route.
 */
export interface GetResponses {
  acl: Acl;
  "acl/check": Verdict;
  "acl/user/limits": BrokerLimitsList;
  audit: AuditEntryList;
  broker: BrokerDetail;
  brokers: BrokerList;
  client: RunningInfo;
  clients: ClientList;
  controllers: ControllerList;
  deadletters: DeadLetterPage;
  "deadletters/groups": DeadLetterGroupList;
  definitions: DefinitionsFile;
  formats: FormatList;
  group: GroupDetail;
  "group/limits": BrokerLimitsList;
  "group/lite": LiteGroupLag;
  "group/modes": GroupModeList;
  groups: GroupList;
  message: MessageDetail;
  "message/routes": ResendRoutes;
  "message/state": MessageState;
  "messages/find": FindResult;
  overview: Overview;
  proxies: ProxyList;
  replicas: ReplicaGroupList;
  series: Series;
  session: SessionInfo;
  settings: Settings;
  topic: TopicDetail;
  "topic/limits": BrokerLimitsList;
  "topic/lite": ParentTopic;
  "topic/retention": BrokerRetentionList;
  "topic/retention/preview": RetentionPreviewList;
  "topic/usage": Usage;
  topics: TopicList;
  trace: Trace;
}
/**
 * The request body of each POST route.
 */
export interface PostRequests {
  "acl/account/delete": DeleteAccountRequest;
  "acl/account/save": SaveAccountRequest;
  "acl/copy": CopyAclRequest;
  "acl/policy/delete": DeletePolicyRequest;
  "acl/policy/save": SavePolicyRequest;
  "acl/role/grant": GrantRoleRequest;
  "acl/role/revoke": RevokeRoleRequest;
  "acl/user/delete": DeleteUserRequest;
  "acl/user/save": SaveUserRequest;
  "acl/whitelist": SaveWhiteListRequest;
  "broker/config": ConfigureBrokerRequest;
  "broker/drain": DrainRequest;
  "broker/forget": ForgetBrokerRequest;
  "controller/elect": ElectMasterRequest;
  "deadletters/dismiss": DismissRequest;
  "deadletters/resend": ResendAllRequest;
  "definitions/apply": ApplyDefinitionsRequest;
  "definitions/diff": DiffDefinitionsRequest;
  "format/decode": DecodeRequest;
  "format/descriptors/delete": DeleteDescriptorsRequest;
  "format/descriptors/save": SaveDescriptorsRequest;
  "format/topic": TopicFormatRequest;
  "group/clone": CloneOffsetsRequest;
  "group/coldreads": ColdReadsRequest;
  "group/delete": DeleteGroupsRequest;
  "group/mode": SaveModeRequest;
  "group/monitor": MonitorRequest;
  "group/reset": ResetOffsetsRequest;
  "group/save": SaveGroupRequest;
  "group/save/preview": SaveGroupRequest;
  "group/skip": SkipMessageRequest;
  "group/unsubscribe": DeleteOffsetsRequest;
  "limits/save": SaveLimitsRequest;
  login: LoginRequest;
  logout: NoArguments;
  "message/resend": ResendRequest;
  "message/send": SendRequest;
  "message/tombstone": TombstoneRequest;
  "messages/export": ExportRequest;
  settings: SaveSettingsRequest;
  "sso/finish": FinishSsoRequest;
  "sso/start": NoArguments;
  "topic/delete": DeleteTopicsRequest;
  "topic/delete/preview": DeleteTopicsRequest;
  "topic/purge": PurgeRequest;
  "topic/purge/preview": PreviewPurgeRequest;
  "topic/retention/save": ChangeRetentionRequest;
  "topic/save": SaveTopicRequest;
  "topic/save/preview": SaveTopicRequest;
}
/**
 * The response of each POST route.
 */
export interface PostResponses {
  "acl/account/delete": ChangeResults;
  "acl/account/save": ChangeResults;
  "acl/copy": ChangeResults;
  "acl/policy/delete": ChangeResults;
  "acl/policy/save": ChangeResults;
  "acl/role/grant": ChangeResults;
  "acl/role/revoke": ChangeResults;
  "acl/user/delete": ChangeResults;
  "acl/user/save": ChangeResults;
  "acl/whitelist": ChangeResults;
  "broker/config": ConfigChange;
  "broker/drain": ChangeResults;
  "broker/forget": ChangeResults;
  "controller/elect": ChangeResults;
  "deadletters/dismiss": ChangeResults;
  "deadletters/resend": ResendProgress;
  "definitions/apply": DefinitionsPlan;
  "definitions/diff": DefinitionsPlan;
  "format/decode": Readable;
  "format/descriptors/delete": ChangeResults;
  "format/descriptors/save": ChangeResults;
  "format/topic": ChangeResults;
  "group/clone": ChangeResults;
  "group/coldreads": ChangeResults;
  "group/delete": ChangeResults;
  "group/mode": ChangeResults;
  "group/monitor": ChangeResults;
  "group/reset": OffsetResetList;
  "group/save": ChangeResults;
  "group/save/preview": ChangePreviewList;
  "group/skip": ChangeResults;
  "group/unsubscribe": OffsetDeletionList;
  "limits/save": ChangeResults;
  login: SessionInfo;
  logout: SessionInfo;
  "message/resend": ResendResults;
  "message/send": SendResult;
  "message/tombstone": ChangeResults;
  settings: Settings;
  "sso/finish": SessionInfo;
  "sso/start": SsoRedirect;
  "topic/delete": ChangeResults;
  "topic/delete/preview": ChangePreviewList;
  "topic/purge": ChangeResults;
  "topic/purge/preview": PurgePreview;
  "topic/retention/save": ChangeResults;
  "topic/save": ChangeResults;
  "topic/save/preview": ChangePreviewList;
}
