//! The JSON gateway's codec, which reads a request before its client is authenticated.

use api::{methods, schema};
use protojson::write::Style;
use protojson::{read, write};

/// Reads the input as the request of every method. What is accepted must have a JSON form that is read back unchanged.
pub(crate) fn requests(text: &[u8]) {
    for kind in methods::TABLE.iter().filter_map(|row| schema::message(row.request)) {
        let Ok(encoded) = read::message(kind, text) else { continue };
        let render = |encoded: &[u8]| {
            let mut json = Vec::new();
            write::message(kind, encoded, Style::Line, &mut json).expect("the reader makes valid messages");
            json
        };
        let json = render(&encoded);
        assert_eq!(render(&read::message(kind, &json).expect("the writer makes valid JSON")), json);
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        r#"{"key":"YQ==","range_end":"Yg==","limit":"5","sort_order":"DESCEND","serializable":true}"#,
        r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1],"start_revision":2.0}}"#,
        r#"{"name":"root","password":"a\tb","peerURLs":["http://a:1"],"ID":"18446744073709551615"}"#,
    ];
    texts.map(Vec::from).into()
}
