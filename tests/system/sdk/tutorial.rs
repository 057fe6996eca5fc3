//! The tutorial with its real worker, which uses the Python SDK.

use kubemq_tests::sdk::{install, skips_without};
use kubemq_tests::walkthrough::Reader;

const PAGE: &str = include_str!("../../../deploy/manual/tutorial.md");

#[tokio::test]
#[ignore = "needs the Python SDK: run `tests/run sdk`"]
async fn the_tutorial_works_with_its_python_worker() {
    if skips_without("python3") {
        return;
    }
    let installation = PAGE.lines().find(|line| line.contains("pip install")).unwrap();
    let activation = format!("PATH={}/bin:$PATH", install("python").display());
    Reader::new().follow(&PAGE.replace(installation, &activation)).await;
}
