//! What `uv` gets on hosts with various settings.

use tempfile::TempDir;

use super::*;

const PIP: (&str, &str) =
    ("etc/pip.conf", "[global]\nindex-url = main\nextra-index-url = extra\nno-index = yes");

/// Returns what `uv` gets on a host with these files and variables.
fn given(files: &[(&str, &str)], variables: &[(&str, &str)]) -> String {
    let folder = TempDir::new().unwrap();
    let root = folder.path().canonicalize().unwrap();
    for (name, text) in files {
        fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
        fs::write(root.join(name), text).unwrap();
    }
    fs::create_dir_all(root.join("project")).unwrap();
    let absolute = |value: &str| value.replace("$ROOT", root.to_str().unwrap());
    let variables = variables.iter().map(|&(name, it)| (name.into(), absolute(it))).collect();
    let host = Host { variables, home: root.join("ada"), root: root.clone() };
    let indexes = host.indexes(&root.join("prefix"), &root.join("project")).unwrap();
    let words = indexes.variables.iter().map(|(name, value)| match *name {
        "SSL_CERT_FILE" => {
            format!("trusts {}", fs::read_to_string(value).unwrap().replace('\n', " "))
        }
        _ => format!("{name}={value}"),
    });
    let words = words.chain(indexes.is_disabled.then(|| "--no-index".into()));
    Vec::from_iter(words).join("; ").replace(root.to_str().unwrap(), "")
}

#[test]
fn pips_files_and_variables_have_pips_order() {
    let user = "[install]\nextra_index_url =\n  http://a\n  # old\n  http://b\nno-index: off\n\
        [download]\nindex-url = other\n[global]\nfind-links = ~/wheels ~/missing";
    let site = "[global]\nindex-url = site\nextra-index-url = lost\ntrusted-host = lost";
    let files =
        [PIP, ("ada/.config/pip/pip.conf", user), ("prefix/pip.conf", site), ("ada/wheels/x", "")];
    let expected = "UV_INDEX_URL=site; UV_EXTRA_INDEX_URL=http://a http://b; \
        UV_FIND_LINKS=/ada/wheels; UV_INSECURE_HOST=a b";
    assert_eq!(given(&files, &[("PIP_TRUSTED_HOST", "a b")]), expected);
    assert_eq!(given(&files, &[("PIP_CONFIG_FILE", "/dev/null")]), "");
}

/// EI-1
#[test]
fn the_settings_of_uv_and_the_index_of_a_lock_file_win() {
    let extra = "UV_EXTRA_INDEX_URL=extra; --no-index";
    assert_eq!(given(&[PIP], &[]), format!("UV_INDEX_URL=main; {extra}"));
    assert_eq!(given(&[PIP], &[("UV_DEFAULT_INDEX", "own")]), "");
    assert_eq!(given(&[PIP], &[("UV_INDEX", "own")]), "UV_INDEX_URL=main");
    assert_eq!(given(&[PIP, ("etc/uv/uv.toml", "[[index]]\ndefault = true")], &[]), "");
    assert_eq!(given(&[PIP, ("project/lock.txt", "--index-url own")], &[]), extra);
    assert_eq!(given(&[], &[("PIP_TRUSTED_HOST", "a"), ("UV_INSECURE_HOST", "b")]), "");
}

/// EI-3
#[test]
fn the_authorities_of_pip_add_to_those_of_the_host() {
    let files = [
        ("ada/company.pem", "company"),
        ("ada/folder/a", "first"),
        ("ada/folder/b", "second"),
        ("chosen.pem", "chosen"),
        ("etc/ssl/cert.pem", "system"),
    ];
    let (cert, chosen) = (("PIP_CERT", "~/company.pem"), ("SSL_CERT_FILE", "$ROOT/chosen.pem"));
    for (variables, expected) in [
        (&[][..], ""),
        (&[chosen], ""),
        (&[cert], "trusts company system"),
        (&[cert, chosen], "trusts company chosen"),
        (&[cert, ("UV_SYSTEM_CERTS", "1")], ""),
        (&[("PIP_CERT", "~/folder")], "trusts first second system"),
        (&[("REQUESTS_CA_BUNDLE", "$ROOT/ada/company.pem")], "trusts company system"),
        (&[("PIP_INDEX_URL", "main")], "UV_INDEX_URL=main; trusts system"),
    ] {
        assert_eq!(given(&files, variables), expected, "{variables:?}");
    }
}

/// EI-1
#[test]
fn the_proxy_and_the_client_certificate_of_pip_apply_unless_uv_has_its_own() {
    let settings = "[global]\nproxy = me:word@gate:3128\nclient-cert = ~/my key.pem";
    let files = [("etc/pip.conf", settings), ("ada/my key.pem", "")];
    let cert = "SSL_CLIENT_CERT=/ada/my key.pem";
    let proxy = "HTTP_PROXY=http://me:word@gate:3128; HTTPS_PROXY=http://me:word@gate:3128";
    assert_eq!(given(&files, &[]), format!("{cert}; {proxy}"));
    assert_eq!(given(&files, &[("SSL_CLIENT_CERT", "own")]), proxy);
    for name in ["https_proxy", "ALL_PROXY", "UV_DEFAULT_INDEX"] {
        assert_eq!(given(&files, &[(name, "own")]), cert, "{name}");
    }
}

/// EI-2
#[test]
fn passwords_and_tokens_are_hidden() {
    let text = "'http://me:p/w@a/x' https://token@b and git+https://c/repo@v1, me@d";
    let hidden = "'http://****@a/x' https://****@b and git+https://c/repo@v1, me@d";
    assert_eq!(without_passwords(text), hidden);
}
