//! Files that the command of the first release (commit 5317737) wrote: this release must read them. See
//! `docs/internals/formats.md`.

use std::os::unix::fs::PermissionsExt as _;

use super::*;

/// A cluster of three members, one of which is revoked.
const FILES: [&str; 9] =
    ["a.boot", "a.cert", "a.key", "b.cert", "b.grant", "b.key", "c.cert", "c.key", "revoked"];

fn released(name: &str) -> Folder {
    let folder = Folder::new(name);
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/released");
    for name in FILES {
        std::fs::copy(source.join(name), folder.file(name)).unwrap();
        let private = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(folder.file(name), private).unwrap();
    }
    folder
}

#[test]
fn the_command_reads_files_of_the_first_release() {
    let folder = released("show");
    let [a, b] = ["a", "b"].map(|name| {
        let key = Identity::load(folder.file(&format!("{name}.key"))).unwrap();
        format!("{:#}", key.peer_key())
    });
    assert!(folder.ok("show a.cert").contains(&a));
    let granted = folder.ok("show b.grant");
    assert!(granted.contains(&b) && granted.contains(&format!("given by {a}")), "{granted}");
    assert!(
        granted.contains("may ask: start, end, find; kinds test.unhosted; actors 2"),
        "{granted}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_form_a_cluster_with_files_of_the_first_release() {
    let folder = released("files");
    let boot: u64 = std::fs::read_to_string(folder.file("a.boot")).unwrap().trim().parse().unwrap();
    let a = node(&folder, "a", None).host::<Unhosted>().start().await.unwrap();
    assert!(a.id().unwrap().boot > boot, "its incarnations are numbered on");
    let b = node(&folder, "b", Some(&a)).grant(folder.file("b.grant")).start().await.unwrap();
    assert!(sees(&a, 2).await && sees(&b, 2).await);
    // Placement needs the record of a node, which arrives after the node is known.
    assert!(
        b.until(crate::PATIENCE, |all| all.iter().any(|member| !member.kinds.is_empty())).await
    );

    // The certificate of b permits nothing, and its grant two of these actors.
    let on_a = || Unhosted::spec(()).on(a.id().unwrap());
    let actors = [b.spawn(on_a()).await.unwrap(), b.spawn(on_a()).await.unwrap()];
    let refused = b.spawn(on_a()).await.unwrap_err().to_string();
    assert!(refused.contains("actors"), "{refused}");
    assert_eq!(actors.len(), 2);

    let revoked = node(&folder, "c", Some(&a)).start().await.unwrap_err().to_string();
    assert!(revoked.contains("revoked"), "{revoked}");
}
