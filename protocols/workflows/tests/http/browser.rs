//! A headless browser, driven through its debugging protocol: zero-terminated JSON messages on two pipes.

use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

/// Names under which Chromium is installed.
const NAMES: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "chrome"];

pub struct Browser {
    child: Child,
    commands: ChildStdin,
    responses: BufReader<ChildStdout>,
    /// The debugging session of the only page.
    session: Option<String>,
    last: u64,
}

/// The path of Chromium, if it is installed. With `ANABRANCH_SERVERS=1`, a missing browser fails the test.
pub fn installed() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let found = std::env::split_paths(&path)
        .flat_map(|directory| NAMES.map(|name| directory.join(name)))
        .find(|file| file.exists());
    if found.is_none() {
        assert!(std::env::var_os("ANABRANCH_SERVERS").is_none(), "none of {NAMES:?} is installed");
        eprintln!("not tested: none of {NAMES:?} is installed");
    }
    found
}

impl Browser {
    /// Opens a page. `directory` is the browser's profile directory.
    pub fn open(program: &Path, directory: &Path, url: &str) -> Browser {
        // The browser reads from descriptor 3, and writes to 4.
        let script = "exec \"$0\" --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-first-run \
                      --user-data-dir=\"$1\" --remote-debugging-pipe about:blank 3<&0 4>&1 </dev/null >/dev/null 2>&1";
        let mut child = Command::new("sh")
            .args(["-c", script])
            .args([program, directory])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a browser");
        let (commands, responses) =
            (child.stdin.take().expect("a pipe"), child.stdout.take().expect("a pipe"));
        let mut browser =
            Browser { child, commands, responses: BufReader::new(responses), session: None, last: 0 };
        let page = browser.ask("Target.createTarget", json!({ "url": url }));
        let target = json!({ "targetId": page["targetId"], "flatten": true });
        let session = browser.ask("Target.attachToTarget", target)["sessionId"].as_str().map(str::to_string);
        browser.session = Some(session.expect("a session"));
        browser
    }

    fn ask(&mut self, method: &str, params: Value) -> Value {
        self.last += 1;
        let mut message = json!({ "id": self.last, "method": method, "params": params });
        if let Some(session) = &self.session {
            message["sessionId"] = json!(session);
        }
        self.commands.write_all(format!("{message}\0").as_bytes()).expect("the browser hears");
        loop {
            let mut answer = Vec::new();
            self.responses.read_until(0, &mut answer).expect("the browser answers");
            assert_eq!(answer.pop(), Some(0), "the browser has ended");
            let answer: Value = serde_json::from_slice(&answer).expect("JSON");
            // The browser also sends events, which are skipped.
            if answer["id"] == self.last {
                assert!(answer["error"].is_null(), "{method}: {answer}");
                return answer["result"].clone();
            }
        }
    }

    /// Evaluates an expression on the page.
    pub fn is(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true, "userGesture": true });
        let answer = self.ask("Runtime.evaluate", params);
        // While the page loads, the expression may refer to elements that do not exist yet.
        if answer["exceptionDetails"].is_null() { answer["result"]["value"].clone() } else { Value::Null }
    }

    /// Waits until an expression is true on the page.
    pub fn until(&mut self, expression: &str) {
        while self.is(expression) != true {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
