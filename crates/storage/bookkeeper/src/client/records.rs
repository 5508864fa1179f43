//! The protobuf messages that BookKeeper keeps in its metadata store: those of a ledger, and a bookie's registration.

use thetis_types::protobuf_messages;

protobuf_messages! {
    Metadata {
        required uint64 write_quorum = 1;
        required uint64 ensemble_size = 2;
        required uint64 length = 3;
        required int64 last_entry = 4;
        required int32 state = 5;
        repeated message Fragment fragments = 6;
        required int32 digest = 7;
        required bytes password = 8;
        required uint64 ack_quorum = 9;
        optional int64 created_ms = 10;
        repeated message Label labels = 11;
        optional int64 creator_token = 12;
    }

    /// The ensemble that has the entries from `first` on.
    Fragment {
        repeated string bookies = 1;
        required int64 first = 2;
    }

    Label {
        required string name = 1;
        required bytes value = 2;
    }

    /// What a bookie says of itself.
    Registration {
        repeated message Endpoint endpoints = 6;
    }

    Endpoint {
        implicit int32 port = 2;
        implicit string host = 3;
        implicit string protocol = 4;
    }
}
