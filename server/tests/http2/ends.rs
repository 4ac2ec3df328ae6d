//! How requests end: late or surplus data frames.

use kvorum_embedded::Member;

use crate::frames::{Client, DATA, END_HEADERS, END_STREAM, HEADERS};
use crate::{expect_status, first_request};

/// hyper ends the request of a unary call with a separate empty frame, which may arrive after the response was sent.
/// After thousands of such calls, the connection was once closed for "too many internal resets".
#[test]
fn responses_may_be_sent_before_the_request_ends() {
    let member = Member::start();
    let mut client = Client::connect(&member);
    for call in 0..1500 {
        let stream = 2 * call + 1;
        client.send(HEADERS, END_HEADERS, stream, &first_request("localhost"));
        client.send(DATA, 0, stream, &[0; 5]);
        expect_status(&mut client, stream, "answered before the request ends");
        client.send(DATA, END_STREAM, stream, &[]);
    }
}

/// As in grpc-go, the response does not wait for further messages, and they are not read.
#[test]
fn further_messages_of_a_unary_call_are_not_read() {
    let member = Member::start();
    let mut client = Client::connect(&member);
    client.send(HEADERS, END_HEADERS, 1, &first_request("localhost"));
    client.send(DATA, 0, 1, &[0; 5]);
    expect_status(&mut client, 1, "the first message is answered");
    client.send(DATA, 0, 1, &[0; 5]);
    let (frame, _) = client.end();
    // NO_ERROR tells the client to stop sending (RFC 9113, section 8.1).
    assert_eq!((frame.kind, frame.stream, &frame.payload[..]), (crate::frames::RST_STREAM, 1, &[0; 4][..]));
    client.send(HEADERS, END_HEADERS, 3, &first_request("localhost"));
    client.send(DATA, END_STREAM, 3, &[0; 5]);
    expect_status(&mut client, 3, "the connection still works");
}
