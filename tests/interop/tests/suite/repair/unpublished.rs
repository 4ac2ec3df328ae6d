//! A voter acknowledges a write and loses its disk, and the members that answer do not list it as having run.

use std::io::Write;
use std::net::TcpStream;

use kvorum_api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use kvorum_api::raftpb;
use kvorum_testkit::network::{Flow, Network, Traffic};
use prost::Message as _;

use super::*;

const HOLDER: usize = 0;
const LAGGING: usize = 1;
const EMPTIED: usize = 2;

/// Erases the client URLs of the member `id`, so that the list is as it was before that member's publication.
async fn unpublish(leader: &Member, id: u64) {
    let list = async || leader.client().cluster().member_list(pb::MemberListRequest { linearizable: true }).await;
    let entry = |list: pb::MemberListResponse| list.members.into_iter().find(|one| one.id == id).expect("it is listed");
    let before = list().await.expect("a member list").into_inner();
    let cluster_id = before.header.as_ref().expect("a header").cluster_id;

    let member_attributes = Some(Attributes { name: entry(before).name, client_urls: Vec::new() });
    let request = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader { id: 1, ..Default::default() }),
        cluster_member_attr_set: Some(ClusterMemberAttrSetRequest { member_id: id, member_attributes }),
        ..Default::default()
    };
    let proposal = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgProp.into()),
        from: Some(id),
        to: Some(leader.id),
        entries: vec![raftpb::Entry { data: Some(request.encode_to_vec().into()), ..Default::default() }],
        ..Default::default()
    };
    let head = format!(
        "POST /raft HTTP/1.1\r\nHost: peer\r\nX-Etcd-Cluster-ID: {cluster_id:x}\r\nX-Server-From: {id:x}\r\n\
         X-Server-Version: 3.7.0\r\nX-Min-Cluster-Version: 3.0.0\r\nContent-Length: {}\r\n\r\n",
        proposal.encoded_len()
    );
    let mut socket = TcpStream::connect(leader.peer_url().trim_start_matches("http://")).expect("it listens");
    socket.write_all(&[head.into_bytes(), proposal.encode_to_vec()].concat()).expect("it reads");

    until("the client URLs are erased", async || {
        let urls = entry(list().await.expect("a member list").into_inner()).client_urls;
        if urls.is_empty() { Ok(()) } else { Err(format!("{urls:?}")) }
    })
    .await;
}

/// Leaves the key `account` only at the leader. Members answer questions, but no raft message leaves the leader.
async fn lose_second_copy(peers: &Program) -> (Cluster, Network) {
    let relay = |members: &mut [Member]| Network::between(members).expect("the relays start");
    let (mut cluster, network) = Cluster::bootstrap_with(&[peers, peers, &Program::under_test()], &[], relay).await;
    cluster.move_leader(HOLDER).await;
    unpublish(&cluster.members[HOLDER], cluster.members[EMPTIED].id).await;
    read(&cluster.members[LAGGING], "any").await;

    network.set(HOLDER, LAGGING, Flow::Cut);
    until("a write succeeds", async || cluster.client(HOLDER).try_put(put("account", VALUE)).await).await;
    lose_disk(&mut cluster.members[EMPTIED]);
    network.set_where(Flow::Cut, |pipe| pipe.from == Some(HOLDER) && pipe.traffic != Traffic::Other);
    (cluster, network)
}

#[test]
fn members_of_kvorum_know_that_the_voter_has_run() {
    run(async {
        let (mut cluster, network) = lose_second_copy(&Program::under_test()).await;
        let emptied = &mut cluster.members[EMPTIED];
        emptied.launch().expect("it starts");
        emptied.until_logged("has already been bootstrapped").await;
        emptied.kill();

        network.heal();
        emptied.set_flags(vec![REPAIR.to_owned()]);
        emptied.launch().expect("it starts");
        assert_replaced(emptied).await;
    });
}

#[test]
fn beside_etcd_the_voter_waits_until_the_others_have_the_write() {
    run(async {
        let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
        let (mut cluster, network) = lose_second_copy(&Program::new("etcd", &etcd)).await;
        let [holder, lagging, emptied] = &mut cluster.members[..] else { panic!("three members") };
        emptied.set_flags(vec![REPAIR.to_owned()]);
        emptied.launch().expect("it starts");
        emptied.until_logged("this member waits, and serves nothing").await;

        holder.kill();
        network.heal();
        holder.launch().expect("it starts");
        read(emptied, "any").await;
        holder.kill();
        assert_eq!(read(lagging, "account").await.1.as_deref(), Some(VALUE));
    });
}
