accounts:
- accessKey: operator
  secretKey: operator-secret
  admin: true
- accessKey: accountant
  admin: false
  defaultGroupPerm: DENY
  defaultTopicPerm: DENY
  groupPerms:
  - billing=SUB
  secretKey: accountant-secret
  topicPerms:
  - Orders=SUB
dataVersion:
- counter: 1
  timestamp: 1798715339647
