//! Guarantee: a node started on the wrong data directory loses no acknowledged message and disturbs no other node.

use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::operator::copy_directory;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};

/// Returns three stopped nodes that have each run standalone. The `full` ones hold their name in the queue `work`.
async fn after_running_alone(full: &[usize]) -> Cluster {
    let mut cluster = Cluster::prepare(|_| Options::default());
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        node.options().clear_peers();
        node.restart().await;
        if full.contains(&number) {
            node.fill("work", &[NAMES[number]]).await;
        }
        node.stop().await;
        node.options().set_peers(NAMES[number], &cluster.peers);
    }
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn the_one_standalone_node_with_messages_founds_the_cluster() {
    let mut cluster = after_running_alone(&[2]).await;
    cluster.start_all().await;
    cluster.wait_until_healthy().await;
    for node in &cluster.nodes {
        node.wait_for_queue("work", &["c"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_broker_with_a_definition_serves_at_once_and_keeps_it() {
    let definitions: [&[&str]; 2] =
        [&["rules", "set", "queues", "kept", "maxReceiveCount=3"], &["schedules", "set", "kept", "@yearly", "q", "x"]];
    for definition in definitions {
        let mut cluster = after_running_alone(&[]).await;
        let broker = &mut cluster.nodes[2];
        broker.options().clear_peers();
        broker.restart().await;
        broker.manage(definition).await;
        broker.stop().await;
        broker.options().set_peers("c", &cluster.peers);
        broker.restart().await;
        cluster.nodes[..2].iter_mut().for_each(Server::launch);
        cluster.nodes[0].wait_ready().await;
        assert!(cluster.nodes[0].manage(&[definition[0], "list"]).await.contains("kept"), "{definition:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_node_without_data_says_that_it_waits_for_its_peers() {
    let mut cluster = after_running_alone(&[]).await;
    cluster.nodes[0].launch();
    cluster.nodes[0].wait_for_log("holds no messages or definitions, so it waits for all its peers").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_standalone_node_with_messages_refuses_to_join() {
    let mut cluster = after_running_alone(&[0, 1]).await;
    cluster.nodes[0].restart().await;
    let second = &mut cluster.nodes[1];
    second.launch();
    assert_eq!(second.wait_exit(WAIT_TIMEOUT).await.code(), Some(1));
    assert!(second.log().contains("nothing was changed") && second.log().contains("doctor export"), "{}", second.log());
    second.options().clear_peers();
    second.restart().await;
    second.wait_for_queue("work", &["b"]).await;
    cluster.nodes[0].wait_for_queue("work", &["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_of_another_cluster_is_rejected() {
    let (mut ours, mut theirs) = tokio::join!(Cluster::start(), Cluster::start());
    let ids = [ours.id().await, theirs.id().await];
    ours.nodes[0].fill("work", &["ours"]).await;
    theirs.nodes[2].fill("work", &["theirs", "theirs too"]).await;
    let (node, foreign) = (&mut ours.nodes[2], &mut theirs.nodes[2]);
    tokio::join!(node.stop(), foreign.stop());
    copy_directory(&foreign.data(), &node.data());
    node.launch();
    assert_eq!(node.wait_exit(WAIT_TIMEOUT).await.code(), Some(1));
    assert!(ids.iter().all(|id| node.log().contains(id)), "{ids:?}: {}", node.log());
    node.lose_data();
    node.restart().await;
    node.wait_for_queue("work", &["ours"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_on_an_old_or_cloned_directory_resyncs() {
    let (mut cluster, copies) = (Cluster::start().await, tempfile::tempdir().unwrap());
    cluster.id().await;
    let leader = cluster.leader().await;
    let (follower, neighbor) = ((leader + 1) % 3, (leader + 2) % 3);
    for (copied, name, logged) in [(follower, "old", "is an old copy"), (neighbor, "clone", "is a copy of that")] {
        cluster.nodes[copied].stop().await;
        copy_directory(&cluster.nodes[copied].data(), &copies.path().join(name));
        cluster.nodes[copied].restart().await;
        cluster.nodes[follower].fill(name, &["later"]).await;
        cluster.wait_until_healthy().await;
        let neighbor_id = cluster.member(leader, neighbor).unwrap()["node"].clone();

        let node = &mut cluster.nodes[follower];
        node.stop().await;
        copy_directory(&copies.path().join(name), &node.data());
        node.launch();
        node.wait_for_log(logged).await;
        node.wait_for_queue(name, &["later"]).await;
        wait_until("the quarantine to end", WAIT_TIMEOUT, async || {
            (!node.data().join("quarantine-1").exists()).then_some(())
        })
        .await;
        cluster.wait_until_healthy().await;
        assert_eq!(cluster.member(leader, neighbor).unwrap()["node"], neighbor_id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_of_different_ages_do_not_lose_what_is_sent_after_the_restore() {
    let (mut cluster, copies) = (Cluster::start().await, tempfile::tempdir().unwrap());
    cluster.id().await;
    cluster.nodes[0].fill("work", &["first"]).await;
    cluster.wait_until_healthy().await;
    cluster.stop_all().await;
    (0..2).for_each(|node| copy_directory(&cluster.nodes[node].data(), &copies.path().join(NAMES[node])));
    cluster.start_all().await;
    cluster.nodes[2].fill("work", &["only in the newest copy"]).await;
    cluster.nodes[2].wait_for_queue("work", &["first", "only in the newest copy"]).await;
    cluster.stop_all().await;

    for (name, node) in NAMES.iter().zip(&mut cluster.nodes[..2]) {
        copy_directory(&copies.path().join(name), &node.data());
        node.launch();
    }
    cluster.nodes[0].wait_ready().await;
    cluster.nodes[0].fill("work", &["after the restore"]).await;
    cluster.nodes[2].launch();
    cluster.nodes[2].wait_for_log("history differs").await;
    cluster.wait_until_healthy().await;
    cluster.nodes[0].manage(&["cluster", "transfer", "c"]).await;
    for node in &cluster.nodes {
        node.wait_for_queue("work", &["first", "after the restore"]).await;
    }
    let kept = cluster.nodes[2].data().join("diverged-1");
    let exported = kubemq_tests::operator::kubemq(&["doctor", "export", "--data", kept.to_str().unwrap()]).await;
    assert_eq!(kubemq_tests::shell::lines(&exported).len(), 2, "{exported:?}");

    // Every node reports it, also after a restart, until an operator has deleted it.
    cluster.nodes[2].stop().await;
    cluster.nodes[2].restart().await;
    let api = kubemq_tests::api::Api::of(&cluster.nodes[0]);
    let overview = api.get_when("/overview", |overview| overview.to_string().contains("diverged_data")).await;
    assert!(overview.to_string().contains(&format!("kubemq doctor export --data {}", kept.display())), "{overview}");
    assert!(cluster.nodes[2].metric("kubemq_diverged_directories") > 0.0);

    std::fs::remove_dir_all(&kept).unwrap();
    api.get_when("/overview", |overview| !overview.to_string().contains("diverged_data")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_at_other_addresses_leaves_the_original_cluster_alone() {
    let (mut original, mut copy) = (Cluster::start().await, Cluster::prepare(|_| Options::default()));
    original.id().await;
    original.nodes[0].fill("work", &["both"]).await;
    original.stop_all().await;
    original.nodes.iter().zip(&copy.nodes).for_each(|(from, to)| copy_directory(&from.data(), &to.data()));
    original.start_all().await;
    copy.start_all().await;
    let api = kubemq_tests::api::Api::of(&copy.nodes[0]);
    api.get_when("/audit?search=cluster.hold", |page| page["items"][0].is_object()).await;
    copy.nodes[0].fill("work", &["copy"]).await;
    original.nodes[0].fill("work", &["original"]).await;
    for (cluster, own) in [(&original, "original"), (&copy, "copy")] {
        cluster.wait_until_healthy().await;
        for node in &cluster.nodes {
            node.wait_for_queue("work", &["both", own]).await;
            assert_eq!(node.metric("kubemq_on_hold") == 1.0, own == "copy");
        }
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_node_rewrites_the_files_that_identify_it_if_they_are_unreadable() {
    let mut cluster = Cluster::start().await;
    cluster.id().await;
    cluster.nodes[0].fill("work", &["kept"]).await;
    let files = ["FORMAT", "CLUSTER", "CLUSTER_ID"].map(|name| cluster.nodes[2].data().join(name));
    let contents = || files.each_ref().map(|file| std::fs::read_to_string(file).ok());
    let before = contents();

    cluster.nodes[2].stop().await;
    for file in &files {
        std::fs::remove_file(file).unwrap();
        // Reading the start of this file fails with EIO, as a bad sector does.
        std::os::unix::fs::symlink("/proc/self/mem", file).unwrap();
    }
    cluster.nodes[2].restart().await;
    cluster.id().await;
    assert_eq!(contents(), before);

    cluster.nodes[2].stop().await;
    std::fs::write(&files[0], [0; 32]).unwrap();
    cluster.nodes[2].restart().await;
    assert_eq!(contents(), before);
    cluster.nodes[2].wait_for_queue("work", &["kept"]).await;
}
