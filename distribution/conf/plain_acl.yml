# Accounts, for brokers with aclEnable=true. Reloaded when this file changes. To use the samples, uncomment them and give
# each a long random secret, as from `openssl rand -hex 24`. Put the administrator into tools.yml too.
globalWhiteRemoteAddresses: []

accounts:
#  # May publish to and subscribe to topicB, subscribe to topicC, and consume as groupB and groupC; everything else is denied.
#  - accessKey: application
#    secretKey: ""
#    defaultTopicPerm: DENY
#    defaultGroupPerm: DENY
#    topicPerms:
#      - topicB=PUB|SUB
#      - topicC=SUB
#    groupPerms:
#      - groupB=PUB|SUB
#      - groupC=SUB
#
#  # Has all permissions.
#  - accessKey: administrator
#    secretKey: ""
#    admin: true
