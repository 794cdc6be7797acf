//! The flags of the continuous archive.

use Kind::{Boolean, Duration, Text};
use Section::Archive;

use super::{Flag, Kind, Section, flag};

pub(super) static FLAGS: &[Flag] = &[
    flag(
        "archive-url",
        Archive,
        Text,
        "",
        "Archive base snapshots and the committed log to `file:///DIRECTORY` or \
         `s3://BUCKET/PREFIX`. All members must reach the same archive. S3 is configured with the \
         usual variables, such as AWS_ACCESS_KEY_ID, AWS_REGION and AWS_ENDPOINT_URL.",
    ),
    flag(
        "archive-recipient",
        Archive,
        Text,
        "",
        "Comma-separated public keys of age, from `instarctl archive keygen` or `age-keygen`. The \
         private key of any of them decrypts the archive.",
    ),
    flag(
        "archive-unencrypted",
        Archive,
        Boolean,
        "false",
        "Do not encrypt the archive. It holds all values, and password hashes.",
    ),
    flag(
        "archive-interval",
        Archive,
        Duration,
        "5s",
        "Time between uploads of the log. Writes of the last interval are not archived yet.",
    ),
    flag(
        "archive-base-interval",
        Archive,
        Duration,
        "6h",
        "Time between base snapshots. A restore replays the log of at most this time.",
    ),
    flag(
        "archive-retention",
        Archive,
        Text,
        "7d",
        "How far back the archive can restore, in days (`7d`) or as a duration (`36h`). Objects \
         that only earlier points need are deleted. 0 keeps everything.",
    ),
    flag(
        "archive-instance-credentials",
        Archive,
        Boolean,
        "false",
        "Get credentials for S3 from the cloud's metadata service for instances or containers, if \
         the variables have none.",
    ),
];
