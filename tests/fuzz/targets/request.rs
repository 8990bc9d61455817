//! A request frame without its length, through the shape guard and the codecs.
#![no_main]

use bytes::{Bytes, BytesMut};
use ottla_core::protocol::{
    api::{Body, Checked, check_request},
    generated::{ApiKey, RequestKind},
};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let decoded = check_request(Bytes::copy_from_slice(input)).and_then(Checked::decode_body);
    if let Ok((_, header, Body::Generated(request))) = decoded {
        let (mut out, version) = (BytesMut::new(), header.request_api_version);
        request.encode(&mut out, version).expect("a decoded request can be encoded");
        let key = ApiKey::from_code(header.request_api_key);
        let again = RequestKind::decode(key.expect("a generated API"), &mut out.freeze(), version);
        assert_eq!(again.ok(), Some(request));
    }
});
