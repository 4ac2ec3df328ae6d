//! `txn`, with input from a pipe and in interactive mode.

use super::server::TestServer;

#[test]
fn transaction_from_a_pipe() {
    let server = TestServer::start();
    server.output("put a 1");
    let input = "value(\"a\") = \"1\"\nversion(\"b\") = \"0\"\n\nput a \"2 \\\"two\\\"\" --prev-kv\nget a\ndel \
        nosuch\n\nput a 3\n\n";
    let outcome = server.run_with_input("txn", input);
    assert_eq!(outcome.output, "SUCCESS\n\nOK\na\n1\n\na\n2 \"two\"\n\n0\n");
    let outcome = server.run_with_input("txn", input);
    assert_eq!(outcome.output, "FAILURE\n\nOK\n");
    let outcome = server.run_with_input("txn -w json", "\nput x \"\\xff\"\nget a\n\n\n");
    let json: serde_json::Value = serde_json::from_str(&outcome.output).expect("JSON");
    assert_eq!(json["succeeded"], true);
    assert_eq!(json["responses"][1]["Response"]["response_range"]["count"], 1);
    assert_eq!(
        server.output("get x -w fields").lines().find(|line| line.contains("Value")),
        Some("\"Value\" : \"\\xff\"")
    );
    let id = server.output("lease grant 100")[6..22].to_owned();
    server.output(&format!("put leased 1 --lease {id}"));
    assert_eq!(server.run_with_input("txn", &format!("lease(\"leased\") = \"{id}\"\n\n\n\n")).output, "SUCCESS\n");
}

#[test]
fn invalid_lines_are_reported() {
    let server = TestServer::start();
    let cases = [
        ("mod(\"a\")\n", "malformed comparison: mod(\"a\"); got mod(\"a\")  \"\""),
        ("mod(\"a\") > \"x\"\n", "invalid txn compare request: mod(\"a\") > \"x\""),
        ("\nput\n", "invalid txn compare request: put"),
        ("\nset a b\n", "invalid txn request: set a b"),
        ("\nput a b\n\n", "EOF"),
        ("\nput a b\n\nget a", "EOF"),
    ];
    for (input, text) in cases {
        let outcome = server.run_with_input("txn", input);
        assert_eq!((outcome.code, outcome.errors), (3, format!("Error: {text}\n")), "{input:?}");
    }
    assert_eq!(server.run("txn x").code, 128);
    let outcome = server.run_with_input("txn", "\nput a 1\nput a 2\n\n\n");
    assert_eq!((outcome.code, outcome.errors.as_str()), (1, "Error: etcdserver: duplicate key given in txn request\n"));
    assert_eq!(server.output("get a"), "");
}

#[test]
fn interactive_mode_prompts_for_each_list() {
    let server = TestServer::start();
    let mut command = server.spawn("txn -i");
    assert_eq!(command.next_line(), "compares:");
    command.write_line("create(\"a\") = \"0\"");
    command.write_line("");
    assert_eq!(command.next_line(), "success requests (get, put, del):");
    command.write_line("put a 1");
    command.write_line("");
    assert_eq!(command.next_line(), "failure requests (get, put, del):");
    command.write_line("");
    assert_eq!(command.next_lines(3), ["SUCCESS", "", "OK"]);
    assert_eq!(command.finish().code, 0);
    assert_eq!(server.output("get a"), "a\n1\n");
}
