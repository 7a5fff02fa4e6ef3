// The calls of /api/v1 with their types.

import type * as api from "./types";

/** The answer to each GET. */
export interface Reads {
  session: api.Session;
  settings: api.Settings;
  overview: api.Overview;
  series: api.Series;
  brokers: api.Rows<api.Broker>;
  broker: api.BrokerDetail;
  topics: api.Rows<api.Topic>;
  topic: api.TopicDetail;
  groups: api.Rows<api.Group>;
  group: api.GroupDetail;
  clients: api.Rows<api.Client>;
  client: api.RunningInfo;
  message: api.MessageDetail;
  trace: api.Trace;
  acl: api.Acl;
  "acl/check": api.Verdict;
  audit: api.Rows<api.AuditLine>;
}

/** The body of each POST. */
export interface Writes {
  login: { user: string; password: string };
  logout: object;
  settings: Partial<api.Settings>;
  "broker/config": { address: string; changes: api.Pairs; dryRun?: boolean };
  "topic/save": api.TopicForm;
  "topic/delete": { topics: string[] } & api.Targets;
  "group/save": { group: string; config: Partial<api.GroupConfig> } & api.Targets;
  "group/delete": { groups: string[] } & api.Targets;
  "group/monitor": { group: string; monitor: api.Monitor | null };
  "group/clone": { group: string; from: string; topic?: string };
  "group/reset": { group: string; topic: string; time: number; dryRun?: boolean };
  "message/send": api.Draft;
  "message/resend": api.Resend;
  "messages/export": { messages: api.Place[]; format: string };
  "acl/user/save": api.AclUser & { password?: string } & api.Targets;
  "acl/user/delete": { username: string } & api.Targets;
  "acl/policy/save": api.Policy & api.Targets;
  "acl/policy/delete": Pick<api.Policy, "subject" | "policyType" | "resource"> & api.Targets;
  "acl/role/grant": api.ClientRole & api.Targets;
  "acl/role/revoke": api.ClientRole & api.Targets;
  "acl/account/save": api.Account & { secretKey?: string } & api.Targets;
  "acl/account/delete": { accessKey: string } & api.Targets;
  "acl/whitelist": { addresses: string[] } & api.Targets;
  "acl/copy": { fromBroker: string; fromNs?: string } & api.Targets;
}

interface OtherAnswers {
  login: api.Session;
  logout: api.Session;
  settings: api.Settings;
  "broker/config": api.ConfigChange;
  "group/reset": api.Reset;
  "message/send": api.Sent;
}

export type Answer<Path> = Path extends keyof OtherAnswers ? OtherAnswers[Path] : api.Outcomes;
