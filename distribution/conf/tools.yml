# The account that mqadmin signs its requests with; brokers without access control ignore it.
#accessKey: administrator
#secretKey: ""
