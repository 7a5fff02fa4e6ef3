//! Topics and groups in pages. A request without these fields gets the whole table.

use super::headers;

headers! {
    /// GET_ALL_TOPIC_CONFIG (21).
    struct TopicPageRequestHeader<'a> {
        /// The number of topics to skip, in the order of their names.
        topic_seq: Option<i32> = "topicSeq",
        /// The maximum number of topics.
        max_topic_num: Option<i32> = "maxTopicNum",
        /// The version of the first page, as JSON.
        data_version: Option<&'a str> = "dataVersion",
    }

    /// The response to a request for a page of topics.
    struct TopicPageResponseHeader {
        /// The number of topics on all pages.
        total_topic_num: i32 = "totalTopicNum",
    }

    /// GET_ALL_SUBSCRIPTIONGROUP_CONFIG (201).
    struct GroupPageRequestHeader<'a> {
        /// The number of groups to skip, in the order of their names.
        group_seq: Option<i32> = "groupSeq",
        /// The maximum number of groups.
        max_group_num: Option<i32> = "maxGroupNum",
        /// The version of the first page, as JSON.
        data_version: Option<&'a str> = "dataVersion",
    }

    /// The response to a request for a page of groups.
    struct GroupPageResponseHeader {
        /// The number of groups on all pages.
        total_group_num: i32 = "totalGroupNum",
    }
}
