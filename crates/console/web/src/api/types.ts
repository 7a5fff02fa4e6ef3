// The types of /api/v1. Times are milliseconds since 1970, 0 for never; rates are per second.
// A figure that is `null` is unknown, and the `errors` beside it say why.

export interface Failure {
  error: {
    code: "invalid" | "login" | "forbidden" | "csrf" | "notFound" | "busy" | "unsupported" | "cluster" | "internal";
    message: string;
  };
}

/** What could not be read. `broker` is a broker's name, or '' for the name servers. */
export interface Unknown {
  broker: string;
  address: string;
  cause: string;
}

export interface Rows<T> {
  rows: T[];
  errors: Unknown[];
}

/** The answer to a change: a row for each broker, topic or message. Status 200 even if some or all failed. */
export interface Outcomes {
  results: { target: string; ok: boolean; detail: string }[];
}

/** Brokers by cluster name or broker name. Neither: all brokers. */
export interface Targets {
  clusters?: string[];
  brokers?: string[];
}

export type Pairs = Record<string, string>;

export type Role = "viewer" | "operator" | "admin";

export interface Session {
  loginRequired: boolean;
  user: string | null;
  /** null: must log in. Without login everybody is admin. */
  role: Role | null;
  /** Patterns of the topics and groups whose messages the user may read and change; ['*'] for all. */
  resources: string[];
  csrf: string;
  version: string;
  nameServers: string[];
  current: string;
  traceTopic: string;
}

export interface Settings {
  /** One entry for each cluster: 'host:port;host:port'. */
  nameServers: string[];
  current: string;
  useVipChannel: boolean;
  useTls: boolean;
  proxies: string[];
  currentProxy: string;
}

export interface Finding {
  level: "critical" | "warning" | "info";
  kind:
    | "nameServerDown"
    | "noBroker"
    | "brokerDown"
    | "noMaster"
    | "storeFailure"
    | "disk"
    | "flushLag"
    | "slaveLag"
    | "noConsumer"
    | "lagGrowing"
    | "stuckQueue"
    | "tooFewConsumers"
    | "lagOverLimit"
    | "deadLetters"
    | "routeMismatch"
    | "versionSkew"
    | "singleBroker";
  subject: string;
  value: number | null;
  /** A server's own words, or names; may be ''. */
  detail: string;
}

export interface Overview {
  findings: Finding[];
  brokers: Broker[];
  topicCount: number | null;
  groupCount: number | null;
  inRate: number | null;
  outRate: number | null;
  lag: number | null;
  topTopics: Topic[];
  topGroups: Group[];
  errors: Unknown[];
}

export interface Series {
  times: number[];
  columns: Record<string, (number | null)[]>;
}

export interface Broker {
  cluster: string;
  name: string;

  /** 0 is the master. */
  id: number;
  address: string;
  version: string | null;
  inRate: number | null;
  outRate: number | null;
  inToday: number | null;
  outToday: number | null;
  inYesterday: number | null;
  outYesterday: number | null;
  diskRatio: number | null;
  bootTime: number | null;
}

export interface BrokerDetail {
  broker: Broker;
  runtime: Pairs | null;
  config: Pairs | null;

  /** RaptorMQ's defaults of the keys. */
  defaults: Pairs;
  ha: {
    master: boolean;
    masterAddress: string | null;
    epoch: number | null;
    slaves: { address: string; inSync: boolean; lagBytes: number }[];
  } | null;
  /** Consume queues and index are estimates. */
  disk: {
    totalBytes: number | null;
    freeBytes: number | null;
    commitLogBytes: number | null;
    consumeQueueBytes: number | null;
    indexBytes: number | null;
  };
  pools: { name: string; size: number; capacity: number | null; waitMs: number | null }[];
  errors: Unknown[];
}

export interface ConfigChange {
  applied: boolean;
  rows: { key: string; from: string | null; to: string; problem: string | null }[];
}

export type MessageType = "NORMAL" | "DELAY" | "FIFO" | "TRANSACTION" | "MIXED" | "UNSPECIFIED";

/** In a large cluster figures are collected over some rounds: null without an entry in `errors` is "not measured yet". */
export interface Topic {
  name: string;
  type: MessageType | "RETRY" | "DLQ" | "SYSTEM";
  brokers: string[];
  queues: number | null;
  inRate: number | null;
  outRate: number | null;
  messages: number | null;

  /** An estimate. */
  bytes: number | null;
  lag: number | null;
  lastProduced: number | null;
  groups: number | null;
}

export interface TopicDetail {
  topic: Topic;
  /** Route and configuration. */
  brokers: {
    cluster: string;
    broker: string;
    addresses: Pairs;
    readQueues: number;
    writeQueues: number;
    perm: number;
    order: boolean | null;
    messageType: MessageType | null;
  }[];
  queues: { broker: string; queueId: number; minOffset: number; maxOffset: number; lastProduced: number }[];
  groups: { group: string; lag: number | null; lastConsumed: number; queues: Progress[] }[];
  errors: Unknown[];
}

export interface TopicForm extends Targets {
  topic: string;
  messageType?: MessageType;
  readQueues: number;
  writeQueues: number;
  perm: number;
  order?: boolean;
}

export interface Group {
  name: string;
  type: "NORMAL" | "FIFO" | "SYSTEM";
  brokers: string[];
  topics: string[];
  consumers: number | null;
  /** These three are '' while no consumer is connected. */
  version: string;
  consumeType: "" | "PUSH" | "PULL" | "POP";
  model: "" | "CLUSTERING" | "BROADCASTING";
  outRate: number | null;
  lag: number | null;
  lagSeconds: number | null;
  deadLetters: number | null;
  updated: number;
}

export interface Progress {
  topic: string;
  broker: string;
  queueId: number;
  brokerOffset: number;
  consumerOffset: number;
  lag: number;
  /** Age of the oldest message that waits. */
  lagSeconds: number | null;
  lastConsumed: number;

  /** '' for nobody. */
  client: string | null;
  /** Has lag and a consumer, and has not moved for a minute. */
  stuck: boolean;
}

export interface Subscription {
  topic: string;
  type: string;
  expression: string;
}

export interface GroupConfig {
  consumeEnable: boolean;
  consumeMessageOrderly: boolean;
  consumeBroadcastEnable: boolean;
  consumeFromMinEnable: boolean;
  notifyConsumerIdsChangedEnable: boolean;
  retryQueueNums: number;
  retryMaxTimes: number;
  brokerId: number;
  whichBrokerWhenConsumeSlowly: number;
  consumeTimeoutMinute: number;
  groupRetryPolicy?: {
    type: string;
    customizedRetryPolicy?: { next: number[] };
    exponentialRetryPolicy?: { initial: number; max: number; multiplier: number };
  };
}

export interface Monitor {
  minCount: number;
  maxDiffTotal: number;
}

export interface GroupDetail {
  group: Group;
  queues: Progress[];
  clients: Client[];
  subscriptions: Subscription[];
  /** Empty, or what each client subscribes to if they differ. */
  inconsistent: { clientId: string; subscriptions: Subscription[] }[];
  configs: { broker: string; config: GroupConfig }[];
  monitor: Monitor | null;
  errors: Unknown[];
}

/** to > from: that many are skipped; to < from: consumed again. */
export type Reset = Rows<{ broker: string; queueId: number; from: number; to: number }>;

export interface Client {
  kind: "producer" | "consumer";
  group: string;
  clientId: string;
  address: string;
  language: string;
  version: string;
  /** Brokers tell it of producers only. */
  lastHeartbeat: number | null;
}

export interface RunningInfo {
  properties: Pairs;
  subscriptions: Subscription[];
  stack: string | null;
  queues: {
    topic: string;
    broker: string;
    queueId: number;
    commitOffset: number;
    cached: number;
    locked: boolean;
    lastPull: number;
    lastConsume: number;
  }[];
  rates: { topic: string; pullRate: number; pullMs: number; okRate: number; failedRate: number; consumeMs: number }[];
}

/** Where a message is stored. */
export interface Place {
  topic: string;
  broker: string;
  queueId: number;
  offset: number;
}

export interface Message extends Place {
  id: string;
  offsetId: string;
  tag: string;
  keys: string;
  bornTime: number;
  storeTime: number;
  bornHost: string;
  storeHost: string;
  reconsumeTimes: number;
  flag: number;
  sysFlag: number;
  bodyCrc: number;
  commitLogOffset: number;
  storeSize: number;
  properties: Pairs;
  /** Unpacked. In lists cut to 2 KiB (`truncated`); GET message has all of it. */
  body: string;
  encoding: "json" | "text" | "hex";
  compression: "gzip" | "zlib" | "lz4" | "zstd" | null;
  bodyBytes: number;
  truncated: boolean;
}

export type StreamEvent =
  | { type: "message"; message: Message }
  /** Counts of this call. A tail sends one as soon as it listens; its total is null, `dropped` is what exceeded `rate` (default 50). */
  | { type: "progress"; scanned: number; matched: number; total: number | null; dropped: number }
  | { type: "error"; error: Unknown }
  /** Ends a search. cursor null: there is no more. */
  | { type: "done"; cursor: string | null };

export interface MessageDetail {
  message: Message;
  tracks: {
    group: string;
    state:
      | "CONSUMED"
      | "CONSUMED_BUT_FILTERED"
      | "PULL"
      | "NOT_CONSUME_YET"
      | "NOT_ONLINE"
      | "CONSUME_BROADCASTING"
      | "UNKNOWN";
    cause: string | null;
  }[];
  errors: Unknown[];
}

export interface Content {
  tag?: string;
  keys?: string;
  properties?: Pairs;
  body?: string;

  /** Default text; json is text. */
  encoding?: "text" | "json" | "hex" | "base64";
}

export interface Draft extends Content {
  topic: string;
  delayLevel?: number;
  deliverAt?: number;
  orderKey?: string;
  transaction?: "commit" | "rollback";

  /** At most 1,000. */
  copies?: number;
  trace?: boolean;
}

export interface Sent {
  rows: (Place & { id: string; status: string })[];
  error: string | null;
}

export interface Resend {
  group: string;
  messages: Place[];
  /** retry: a copy into the group's retry topic; the group may be offline. topic: a copy into the original topic, for all groups.
   * direct: a connected consumer gets it now and its result is `detail`; no `edit`. */
  via: "retry" | "topic" | "direct";
  clientId?: string;
  edit?: Content;
}

export interface Span {
  kind: "send" | "consume" | "transaction";
  group: string;
  topic: string;
  clientHost: string;
  storeHost: string;
  time: number;
  costMs: number | null;
  retries: number;
  fromCheck: boolean;
  /** Of a transaction: COMMIT_MESSAGE, ROLLBACK_MESSAGE, UNKNOW. Else success, failed, timeout, exception, returnedNull, unknown.
   * That of the last attempt is the cause of a dead letter. */
  status: string;
}

/** `chain`: the message and its copies in retry and dead letter topics, oldest first. */
export interface Trace {
  spans: Span[];
  chain: Message[];
  errors: Unknown[];
}

export interface AclUser {
  username: string;
  userType: "Super" | "Normal";
  userStatus: "enable" | "disable";
}

export interface Policy {
  subject: string;
  policyType: "Custom" | "Default";
  resource: string;
  actions: string[];
  sourceIps: string[];
  decision: "Allow" | "Deny";
}

/** Of access control 1.0. Permissions are DENY, PUB, SUB or PUB|SUB; lists hold 'name=permission'. */
export interface Account {
  accessKey: string;
  admin: boolean;
  whiteRemoteAddress: string;
  defaultTopicPerm: string;
  defaultGroupPerm: string;
  topicPerms: string[];
  groupPerms: string[];
}

/** v2 or v1 is null where the broker lacks it or has it off; `errors` has its words if both are. Secrets are never told. */
export interface Acl {
  v2: { users: AclUser[]; policies: Policy[] } | null;
  v1: { accounts: Account[]; whiteList: string[] } | null;
  errors: Unknown[];
}

/** Only a grant has `sourceIps`, `trace` and `reply`. */
export interface ClientRole {
  username: string;
  role: "producer" | "consumer";
  topics: string[];
  group?: string;
  traceTopic?: string;
  sourceIps?: string[];
  trace?: boolean;
  reply?: boolean;
}

export interface Verdict {
  allowed: boolean;
  reason: "noUser" | "disabled" | "super" | "policy" | "noPolicy";
  policy: Policy | null;
}

export interface AuditLine {
  time: number;
  user: string;
  address: string;
  nameServer: string;
  action: string;
  arguments: Record<string, unknown>;
  ok: boolean;
  detail: string;
}
