//! The credentials of applications, also through changes of the authority.

use std::fs;
use std::path::Path;

use kvorum_testkit::{command, tools};

use crate::machine::{Machine, cluster, response, until};

/// Whether a put with the credentials in `folder` succeeds at this member.
pub fn accepts(member: &Machine, folder: &Path) -> bool {
    let line = format!("--certs-dir={} --endpoints={} put shop/open yes", folder.display(), member.endpoint());
    member.ctl(&line).code == 0
}

/// Whether this member's client port rejects the certificate of the one user in `folder`.
pub fn rejects(member: &Machine, folder: &Path) -> bool {
    let certificate =
        ["user-shop.crt", "user-root.crt"].map(|name| folder.join(name)).into_iter().find(|file| file.exists());
    let page = "GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    response(member.port, Some(&certificate.expect("a user's certificate")), "http/1.1", page).is_empty()
}

pub fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir(to).expect("a new folder");
    for file in fs::read_dir(from).expect("a folder").flatten() {
        fs::copy(file.path(), to.join(file.file_name())).expect("a file");
    }
}

#[test]
fn one_command_gives_an_application_its_prefix_until_its_certificate_is_revoked() {
    let [m1] = cluster(&[]);
    let added = m1.ctl("credentials add shop").check(0, &["may read and write the keys that begin with \"shop/\""]);
    m1.ctl("--certs-dir=shop put shop/open yes").check(0, &["OK"]);
    for line in ["put kitchen/open yes", "token create"] {
        m1.ctl(&format!("--certs-dir=shop {line}")).check(1, &["permission denied"]);
    }
    m1.ctl("credentials add shop").check(128, &["is not empty"]);
    m1.ctl("credentials add ../shop").check(128, &["is no name"]);
    m1.ctl("credentials add shop --read-only --out=reader").check(1, &["has other rights"]);
    m1.ctl("credentials add report --prefix=shop/ --read-only").check(0, &[]);
    m1.ctl("--certs-dir=report get shop/open").check(0, &["yes"]);
    m1.ctl("--certs-dir=report del shop/open").check(1, &["permission denied"]);
    m1.ctl("credentials add scraper --no-login").check(0, &[]);
    m1.ctl("--certs-dir=scraper get shop/open").check(1, &["permission denied", "logs nobody in"]);

    m1.ctl("credentials add shop --out=next").check(0, &["keeps its roles: shop"]);
    let id = added.output.split(' ').nth(1).expect("the id follows the first word");
    m1.ctl(&format!("credentials revoke {id}")).check(0, &[]);
    until("it is rejected", || rejects(&m1, &m1.home.join("shop")).then_some(()).ok_or(String::new()));
    assert!(accepts(&m1, &m1.home.join("next")));
    m1.ctl("credentials list").check(0, &[&format!("{id}, shop, user shop"), "revoked", "scraper, no user"]);
}

#[test]
fn credentials_give_nobody_more_than_the_command_reports() {
    let [m1] = cluster(&[]);
    let prepare = |lines: &[&str]| lines.iter().for_each(|line| drop(m1.ctl(line).check(0, &[])));

    // The new application would get rights that were meant for somebody else.
    prepare(&["role add wide", "role grant-permission wide readwrite / --prefix"]);
    m1.ctl("credentials add wide").check(1, &["allows other keys"]);
    prepare(&["role add web", "role grant-permission web readwrite web/ --from-key"]);
    m1.ctl("credentials add web").check(1, &["allows other keys"]);
    prepare(&["user add ops --no-password", "user grant-role ops root"]);
    m1.ctl("credentials add ops --read-only --prefix=public/").check(1, &["has other rights"]);

    // Somebody else would get the rights of the new application.
    prepare(&["credentials add report", "role add billing", "user grant-role report billing"]);
    m1.ctl("credentials add billing").check(1, &["the user report has the role billing"]);
    prepare(&["credentials add old", "user delete old", "role delete old"]);
    m1.ctl("credentials add old --prefix=secret/ --out=new").check(1, &["credentials revoke old"]);
    prepare(&["credentials revoke old", "credentials add old --prefix=secret/ --out=new"]);
    m1.ctl("credentials add old --prefix=news/ --out=news").check(1, &["has other rights"]);

    // A repetition changes no rights, also after an interruption.
    prepare(&["credentials add old --prefix=secret/ --out=again"]);
    prepare(&["role add shop", "role grant-permission shop readwrite shop/ --prefix", "credentials add shop"]);
    assert!(accepts(&m1, &m1.home.join("shop")));
}

#[test]
fn a_change_of_the_authority_keeps_applications_and_ends_the_old_key() {
    let Some(etcdctl) = tools::or_skip(tools::etcdctl()) else { return };
    let [m1, m2, mut m3] = cluster(&[]);
    m1.ctl("credentials add shop").check(0, &[]);
    let [shop, former] = ["shop", "former"].map(|name| m1.home.join(name));
    copy_folder(&m3.certs(), &former);
    let token = m1.token();
    assert!(accepts(&m2, &former) && !rejects(&m2, &former));

    // A member that is down would be locked out.
    m3.kill();
    m1.ctl("authority change --timeout=5s").check(10, &["m3", "Every member must take part"]);
    m3.start().wait_until_ready();
    for _ in 0..2 {
        m2.ctl("authority change").check(0, &["The authority is now"]);
    }

    m3.start().wait_until_ready();
    for member in [&m1, &m2, &m3] {
        assert!(accepts(member, &shop) && rejects(member, &former));
        let files = "--cacert=shop/ca.crt --cert=shop/user-shop.crt --key=shop/user-shop.key";
        let line = format!("{files} --endpoints={} --command-timeout=1m get shop/open", member.endpoint());
        command::finish(m1.tool(command::of(&etcdctl), &line), "").check(0, &["yes"]);
    }

    let mut m4 = Machine::new("m4");
    m4.is_refused(&["join", &token], "changed its authority");
    m4.set_up(&["join", &m3.token()]).wait_until_ready();
    assert!(accepts(&m4, &shop));
}
