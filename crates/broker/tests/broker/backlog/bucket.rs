//! Side logs from before tiered storage was turned on.

use tempfile::TempDir;

use super::*;

/// Orders and P have backlogs in side logs. The members then get a bucket, which has the last two of six orders.
async fn with_older_side_logs(roles: Roles) -> (Site, TempDir) {
    let mut site = Site::new(roles, |_| ()).await;
    site.age();
    site.subscribe("billing", "Orders").await;
    site.send("Orders", 0..4).await;
    leave_lite_backlog(&site, 3).await;
    site.evict().await;

    let bucket = TempDir::new().unwrap();
    for rig in site.group.rigs.iter_mut().rev() {
        rig.stop().await;
        rig.settings.tier.url = format!("file://{}", bucket.path().display());
        rig.settings.tier.upload_interval_ms = 1;
        // With a bucket, this key only sizes the disk.
        rig.settings.store.file_reserved_time = 0;
    }
    for rig in &mut site.group.rigs {
        rig.start();
    }

    site.settled().await;
    site.send("Orders", 4..6).await;
    site.evict().await;
    (site, bucket)
}

#[tokio::test]
async fn side_logs_outlast_the_start_of_tiered_storage_and_a_short_local_retention() {
    let (mut site, _bucket) = with_older_side_logs(Roles::Alone).await;
    site.surveyed(0).await;
    site.group.rigs[0].restart().await;
    assert_eq!(expired(&site.surveyed(0).await), [""; 0]);

    let peer = site.master().await;
    wait_for(&peer, "Orders", 0, &numbered("Orders", 0..6)).await;
    assert_eq!(consume_lite(&peer, 3).await, numbered("P", 0..3));

    site.ok(commit("billing", "Orders", 6)).await;
    wait_until_no_side_log(&site).await;
}

#[tokio::test]
async fn a_refilled_slave_copies_the_side_logs_and_deletes_them_once_they_are_consumed() {
    let (mut site, _bucket) = with_older_side_logs(Roles::Configured).await;
    site.wipe(1).await;
    site.group.rigs[1].start();

    let slave = site.rig(1).peer();
    until("the slave has the side log and the bucket", async || {
        site.tick().await;
        pulled(&slave, "Orders", 0).await.0 == numbered("Orders", 0..6)
    })
    .await;

    site.ok(commit("billing", "Orders", 6)).await;
    consume_lite(&site.master().await, 3).await;
    wait_until_no_side_log(&site).await;
}
