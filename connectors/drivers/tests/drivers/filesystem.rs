//! `storage.filesystem` as a target and as a source.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use kubemq_connectors::template::escape_path_segment;
use kubemq_connectors::{Failure, FailureClass, Message, Request};
use kubemq_drivers::targets::filesystem::KIND;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::compliance::binding::{self, RunningBinding};
use crate::compliance::faults::{self, Case};
use crate::kinds::{Channel, message, request, source, target};

fn folder() -> (TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap().to_owned();
    (folder, path)
}

#[tokio::test]
async fn requests_save_load_list_and_delete_files() {
    let (folder, path) = folder();
    let target = target("storage.filesystem", &[("base_path", &path)]).await.unwrap();
    let file =
        |method: &'static str| request(&[("method", method), ("path", "/a\\b"), ("filename", "c.txt")], b"\0data");
    assert_eq!(target.execute(file("save")).await.unwrap().metadata["result"], "ok");
    assert_eq!(std::fs::read(folder.path().join("a/b/c.txt")).unwrap(), b"\0data");
    assert_eq!(target.execute(file("load")).await.unwrap().data.unwrap().as_ref(), b"\0data");
    let list = target.execute(request(&[("method", "list"), ("filename", "any")], b"")).await.unwrap().data.unwrap();
    let list: Value = serde_json::from_slice(&list).unwrap();
    let names: Vec<&str> = list.as_array().unwrap().iter().map(|file| file["full_path"].as_str().unwrap()).collect();
    assert_eq!(names, [path.clone(), format!("{path}/a"), format!("{path}/a/b"), format!("{path}/a/b/c.txt")]);
    assert_eq!(list[3], json!({"name": "c.txt", "full_path": names[3], "size": 5, "is_dir": false}));
    target.execute(file("delete")).await.unwrap();
    let missing = target.execute(file("load")).await.unwrap_err();
    assert!(missing.class() == FailureClass::Retryable && missing.to_string().starts_with("a/b/c.txt: "), "{missing}");
}

#[tokio::test]
async fn no_path_escapes_the_folder() {
    let (outside, _) = folder();
    let (folder, path) = folder();
    std::fs::write(outside.path().join("secret"), "hidden").unwrap();
    std::os::unix::fs::symlink(outside.path(), folder.path().join("link")).unwrap();
    std::os::unix::fs::symlink(outside.path().join("secret"), folder.path().join("file")).unwrap();
    let up = format!("../{}", outside.path().file_name().unwrap().to_str().unwrap());
    let target = target("storage.filesystem", &[("base_path", &path)]).await.unwrap();
    for (path, name) in [(up.as_str(), "secret"), ("link", "secret"), ("", "file"), ("a/../..", "x")] {
        for method in ["load", "save", "delete"] {
            let request = request(&[("method", method), ("path", path), ("filename", name)], b"changed");
            // A symbolic link itself may be replaced or removed, but its target must be untouched.
            if let Ok(response) = target.execute(request).await {
                assert!(name == "file" && response.data.is_none(), "{method} {path}/{name}");
            }
        }
    }
    assert_eq!(std::fs::read(outside.path().join("secret")).unwrap(), b"hidden");
    assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn each_message_becomes_a_file() {
    let (folder, path) = folder();
    let target = target("storage.filesystem", &[("base_path", &path), ("filename", "{tags.region}/{message_id}.txt")])
        .await
        .unwrap();
    for (region, file) in [("eu", "eu/m1.txt"), ("../..", "..%2F../m1.txt"), ("..", "%2E%2E/m1.txt"), ("", "%/m1.txt")]
    {
        let message = Message { tags: [("region".to_owned(), region.to_owned())].into(), ..message("m1", region) };
        target.execute(Request::raw(message)).await.unwrap();
        assert_eq!(std::fs::read_to_string(folder.path().join(file)).unwrap(), region);
    }
}

/// The second setting matters where the source cannot tell whether a file is open, as on macOS.
const SCANS: [(&str, &str); 2] = [("scan_interval", "1"), ("quiet_seconds", "0")];

/// Runs a source until `until` completes.
async fn run(settings: &[(&str, &str)], channel: &Channel, until: impl Future<Output = ()>) -> Result<(), Failure> {
    let settings: Vec<_> = SCANS.into_iter().chain(settings.iter().copied()).collect();
    let mut source = source("storage.filesystem", &settings).await?;
    let stop = CancellationToken::new();
    let running = source.run(channel.sink(), stop.clone());
    let ending = async {
        until.await;
        stop.cancel();
    };
    tokio::join!(running, ending).0
}

async fn wait_until(condition: impl Fn() -> bool) {
    for _ in 0..3000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for the condition");
}

fn files(folder: &Path) -> usize {
    std::fs::read_dir(folder).unwrap().flatten().filter(|file| file.file_name() != ".kubemq-ingested").count()
}

#[tokio::test]
async fn files_are_ingested_when_complete_and_moved_when_stored() {
    let (backup, backup_path) = folder();
    let (folder, path) = folder();
    std::fs::create_dir(folder.path().join("a")).unwrap();
    std::fs::write(folder.path().join("a/one.txt"), "one").unwrap();
    let channel = Channel::default();
    let slow = folder.path().join("slow.txt");
    let writing = async {
        // Keep writing for longer than two scans.
        for _ in 0..15 {
            let mut file = std::fs::File::options().create(true).append(true).open(&slow).unwrap();
            std::io::Write::write_all(&mut file, b"piece ").unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        channel.wait_for(2).await;
        wait_until(|| !slow.exists()).await;
    };
    run(&[("folders", &path), ("backup_folder", &backup_path)], &channel, writing).await.unwrap();
    let items = channel.items();
    assert_eq!((items[0].data.as_ref(), items.len()), (&b"one"[..], 2));
    assert_eq!(items[1].data.as_ref(), "piece ".repeat(15).as_bytes());
    let metadata: Value = serde_json::from_str(&items[0].metadata).unwrap();
    assert_eq!(metadata, json!({"path": "a", "filename": "one.txt"}));
    assert_eq!(std::fs::read(backup.path().join("a/one.txt")).unwrap(), b"one");
    assert_eq!(std::fs::read(backup.path().join("slow.txt")).unwrap().len(), 90);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn stalled_upload_is_ingested_only_after_it_is_closed() {
    use std::io::Write as _;

    let (folder, path) = folder();
    let channel = Channel::default();
    let mut upload = std::fs::File::create(folder.path().join("a.csv")).unwrap();
    upload.write_all(b"first").unwrap();
    // The oldest file goes first, so this one shows that the upload has had its turn.
    std::fs::write(folder.path().join("b.csv"), "later").unwrap();

    let finishing = async {
        channel.wait_for(1).await;
        upload.write_all(b" second").unwrap();
        drop(upload);
        wait_until(|| std::fs::read_dir(folder.path()).unwrap().count() == 0).await;
    };
    run(&[("folders", &path)], &channel, finishing).await.unwrap();

    let bodies: Vec<_> = channel.items().into_iter().map(|item| item.data).collect();
    assert_eq!(bodies, ["later", "first second"]);
}

#[tokio::test]
async fn excluded_files_and_those_of_tools_stay_in_place() {
    let of_tools = [
        ".gitkeep",
        ".git/HEAD",
        "a/.DS_Store",
        "._a.csv",
        ".a.csv.swp",
        "a.csv~",
        "#a.csv#",
        "~$a.xlsx",
        "a.csv___jb_tmp___",
        "$RECYCLE.BIN/a.csv",
        "a.csv.part",
    ];
    let excluded = ["a/b.tmp", "a/old/c.csv", "drafts/d.csv", "keep/g.csv"];
    let others = [".env", "a/keep/g.csv", "a/drafts/d.csv", "drafts/e/f.csv", "z.csv"];

    for (excludes_tools, expected) in [("", [&of_tools[..], &excluded].concat()), ("false", excluded.to_vec())] {
        let (folder, path) = folder();
        let mut names = [&of_tools[..], &excluded, &others].concat();
        for name in &names {
            let file = folder.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, name).unwrap();
        }

        // The newest file goes last.
        let is_done = || !folder.path().join("z.csv").exists();
        let patterns = format!("*.tmp, old/, drafts/*.csv, {path}/keep");
        let settings = [("folders", &*path), ("exclude", &*patterns), ("exclude_tool_files", excludes_tools)];
        run(&settings, &Channel::default(), wait_until(is_done)).await.unwrap();

        names.retain(|name| folder.path().join(name).exists());
        assert_eq!(names, expected);
    }

    let (_folder, path) = folder();
    for pattern in ["[a", "*.{tmp,bak}", "!a"] {
        let failure = source("storage.filesystem", &[("folders", &path), ("exclude", pattern)]).await.err().unwrap();
        assert!(failure.to_string().contains("invalid pattern"), "{failure}");
    }
}

#[tokio::test]
async fn files_that_are_not_stored_stay_in_place() {
    let (folder, path) = folder();
    std::fs::write(folder.path().join("one"), "1").unwrap();
    std::fs::write(folder.path().join("large"), "12345").unwrap();
    std::os::unix::fs::symlink(folder.path().join("one"), folder.path().join("link")).unwrap();
    let settings =
        [("folders", path.as_str()), ("bucket_type", "minio"), ("bucket_name", "b"), ("max_file_bytes", "4")];
    let channel = Channel::default();
    channel.fail_with(Some(Failure::unavailable("no broker")));
    let mut stopped = source("storage.filesystem", &[&settings[..], &SCANS].concat()).await.unwrap();
    let failure = stopped.run(channel.sink(), CancellationToken::new()).await.unwrap_err();
    assert_eq!(failure.class(), FailureClass::Unavailable);
    assert_eq!(files(folder.path()), 3);
    channel.fail_with(None);
    run(&settings, &channel, wait_until(|| !folder.path().join("one").exists())).await.unwrap();
    let body: Value = serde_json::from_slice(&channel.items()[0].data).unwrap();
    assert_eq!(body, json!({"metadata": {"method": "put", "param1": "b", "param2": "one"}, "data": "MQ=="}));
    assert_eq!((files(folder.path()), channel.items().len()), (2, 1));
}

#[tokio::test]
async fn backup_folder_inside_a_watched_folder_is_rejected() {
    let (folder, path) = folder();
    let backup = folder.path().join("taken");
    std::fs::create_dir(&backup).unwrap();
    let settings = [("folders", path.as_str()), ("backup_folder", backup.to_str().unwrap())];
    let failure = source("storage.filesystem", &settings).await.err().unwrap();
    assert!(failure.class() == FailureClass::Permanent && failure.to_string().contains("backup_folder"), "{failure}");
    assert_eq!(
        source("storage.filesystem", &[("folders", "/no/such/folder")]).await.err().unwrap().class(),
        FailureClass::Unavailable
    );
}

#[tokio::test]
async fn passes_the_binding_suite() {
    let (folder, path) = folder();
    let properties = vec![("base_path", path), ("filename", "{body.id}".to_owned())];
    let read = async |id: &str| binding::text_of(&std::fs::read(folder.path().join(escape_path_segment(id))).ok()?);
    binding::only_bad_messages_fail_and_order_is_kept(&KIND, &properties, None, &read).await;
    binding::message_text_never_becomes_syntax(&KIND, &properties, &read).await;
}

#[tokio::test]
async fn messages_with_the_same_name_are_collected_as_lines() {
    let (folder, path) = folder();
    let settings = [("filename", "{body.0}/all.jsonl"), ("format", "jsonl"), ("batch_max_age_seconds", "0")];
    let properties = crate::compliance::extended(vec![("base_path", path)], &settings);
    let messages = ["[\"a\",\n1]\n", r#"["b",2]"#, r#"["a",3]"#, "not JSON", r#"["a",4]"#, r#"["a",5]"#];
    let binding = RunningBinding::start(&KIND, &properties, &messages.map(str::to_owned)).await;
    binding.drained().await;
    assert_eq!(binding.dead_letters(), ["not JSON"]);
    let contents = |name: &str| {
        let files = std::fs::read_dir(folder.path().join(name)).unwrap().map(|file| file.unwrap().path());
        let files = files.inspect(|file| assert_eq!(file.extension().unwrap(), "jsonl"));
        let mut contents: Vec<String> = files.map(|file| std::fs::read_to_string(file).unwrap()).collect();
        contents.sort();
        contents
    };
    assert_eq!(contents("a"), ["[\"a\", 1]\n[\"a\",3]\n[\"a\",4]\n[\"a\",5]\n"]);
    assert_eq!(contents("b"), ["[\"b\",2]\n"]);
}

#[tokio::test]
async fn line_has_no_byte_order_mark() {
    let (folder, path) = folder();
    let settings = [("filename", "all.jsonl"), ("format", "jsonl"), ("batch_max_age_seconds", "0")];
    let properties = crate::compliance::extended(vec![("base_path", path)], &settings);

    RunningBinding::start(&KIND, &properties, &["\u{feff}[1]".to_owned()]).await.drained().await;
    assert_eq!(sorted_lines(folder.path()), ["[1]"]);
}

#[tokio::test]
async fn replaced_folder_is_followed() {
    let (parent, _) = folder();
    let current = parent.path().join("out");
    let old = parent.path().join("old");
    std::fs::create_dir(&current).unwrap();
    let target =
        target("storage.filesystem", &[("base_path", current.to_str().unwrap()), ("filename", "a")]).await.unwrap();
    std::fs::rename(&current, &old).unwrap();
    let failure = target.execute(Request::raw(message("m1", "x"))).await.unwrap_err();
    assert_eq!(failure.class(), FailureClass::Unavailable, "{failure}");
    std::fs::create_dir(&current).unwrap();
    target.execute(Request::raw(message("m1", "x"))).await.unwrap();
    assert_eq!((files(&current), files(&old)), (1, 0));
}

#[tokio::test]
async fn backup_keeps_files_of_the_same_name() {
    let (backup, backup_path) = folder();
    let (folder, path) = folder();
    std::fs::write(backup.path().join("a.txt"), "earlier").unwrap();
    std::fs::write(folder.path().join("a.txt"), "later").unwrap();
    let settings = [("folders", path.as_str()), ("backup_folder", &backup_path)];
    run(&settings, &Channel::default(), wait_until(|| files(folder.path()) == 0)).await.unwrap();
    let read = |name| std::fs::read_to_string(backup.path().join(name)).unwrap();
    assert_eq!([read("a.txt"), read("a-1.txt")], ["earlier", "later"]);
}

#[tokio::test]
async fn error_names_the_file_that_is_in_the_place_of_a_folder() {
    let (folder, path) = folder();
    std::fs::write(folder.path().join("a"), "").unwrap();
    for name in ["a/x", "a/b/x"] {
        let target = target("storage.filesystem", &[("base_path", &path), ("filename", name)]).await.unwrap();
        let failure = target.execute(Request::raw(message("m1", "x"))).await.unwrap_err();
        assert_eq!(failure.to_string(), format!("{name}: `a` is a file, not a folder"));
    }
}

#[tokio::test]
async fn messages_wait_while_a_file_is_in_place_of_their_folder() {
    let (folder, path) = folder();
    let properties = vec![("base_path", path), ("filename", "out/{body.id}".to_owned())];
    let out = folder.path().join("out");
    let set_fault = async |is_on: bool| {
        if is_on {
            std::fs::remove_dir_all(&out).ok();
            std::fs::write(&out, "").unwrap();
        } else {
            std::fs::remove_file(&out).unwrap();
        }
    };
    faults::waits(&KIND, &properties, Case::Missing, set_fault).await;
}

#[tokio::test]
async fn lines_are_gzipped_into_a_folder_for_each_hour() {
    for filename in ["{date}/{hour}/", "{date}/{hour}/a.jsonl", "{date}/{hour}/a.jsonl.gz"] {
        let (folder, path) = folder();
        let settings = [("base_path", &*path), ("filename", filename), ("format", "jsonl"), ("compression", "gzip")];
        let target = target("storage.filesystem", &settings).await.unwrap();
        let at = |seconds: i64, body| {
            Request::raw(kubemq_connectors::Message { sent_at: seconds * 1_000_000_000, ..message("m", body) })
        };
        let batch = [at(1_709_251_199, "[1]"), at(1_709_251_200, "[2]"), at(1_709_251_198, "[3]")];
        assert_eq!(target.execute_unordered(&batch).await.iter().flatten().count(), 3);
        for (hour, expected) in [("2024-02-29/23", "[1]\n[3]\n"), ("2024-03-01/00", "[2]\n")] {
            let file = std::fs::read_dir(folder.path().join(hour)).unwrap().next().unwrap().unwrap().path();
            let name = file.file_name().unwrap().to_str().unwrap();
            assert!(name.ends_with(".jsonl.gz") && name.matches('.').count() == 2, "{name}");
            let lines = flate2::read::GzDecoder::new(std::fs::File::open(&file).unwrap());
            assert_eq!(std::io::read_to_string(lines).unwrap(), expected);
        }
    }
}

fn sorted_lines(folder: &Path) -> Vec<String> {
    let files = std::fs::read_dir(folder).unwrap();
    let text: String = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();

    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn no_line_is_written_twice_after_one_folder_has_failed() {
    let (folder, path) = folder();
    let obstacle = folder.path().join("2");
    std::fs::write(&obstacle, "").unwrap();

    let settings = [("filename", "{body.0}/"), ("format", "jsonl"), ("batch_max_age_seconds", "0")];
    let properties = crate::compliance::extended(vec![("base_path", path)], &settings);
    let messages = ["[1,1]", "[2,2]", "[1,3]", "[2,4]"].map(str::to_owned);
    let binding = RunningBinding::start(&KIND, &properties, &messages).await;
    binding.wait_for("the first file", |binding| binding.memory.stored("in").len() < 4).await;

    std::fs::remove_file(&obstacle).unwrap();
    binding.drained().await;
    assert_eq!(sorted_lines(&folder.path().join("1")), ["[1,1]", "[1,3]"]);
    assert_eq!(sorted_lines(&obstacle), ["[2,2]", "[2,4]"]);
}

#[tokio::test]
async fn no_line_overtakes_a_rejected_message_that_blocks() {
    let (folder, path) = folder();
    let settings = [("base_path", &*path), ("filename", "a"), ("format", "jsonl")];
    let target = target("storage.filesystem", &settings).await.unwrap();

    let results = target.execute_unordered(&["1", "x", "3"].map(|body| Request::raw(message("m", body)))).await;
    assert!(matches!(results[..], [Ok(_), Err(_)]));
    assert_eq!(sorted_lines(folder.path()), ["1"]);
}

#[tokio::test]
async fn file_mode_sets_the_permissions() {
    let (folder, path) = folder();

    for (mode, expected) in [(None, 0o600), (Some("0666"), 0o666)] {
        let mut settings = vec![("base_path", &*path), ("filename", "a")];
        settings.extend(mode.map(|mode| ("file_mode", mode)));
        let target = target("storage.filesystem", &settings).await.unwrap();

        target.execute(Request::raw(message("m", "x"))).await.unwrap();
        assert_eq!(std::fs::metadata(folder.path().join("a")).unwrap().permissions().mode() & 0o777, expected);
    }
    for invalid in ["416", "0680", "04755"] {
        assert!(target("storage.filesystem", &[("base_path", &path), ("file_mode", invalid)]).await.is_err());
    }
}
