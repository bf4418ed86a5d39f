"""S3 (MinIO) with boto3: verified signatures, metadata, unusual keys, multipart uploads, conditional writes"""

import boto3
import botocore.config
import requests
from common import INIT_WITH_POLICIES, STEP_SECONDS, digest, pattern, step, until
from support.difference import Difference

KIND = "http"
NEEDS = ["minio"]
PIP = ["boto3", "requests"]
INIT = True
REASONS = {
    ("signed_if_match", INIT_WITH_POLICIES): Difference(
        "The node restores the ETag of a compressed response in `If-Match`, which breaks a signature over that header; "
        "only a tag that was read with a presigned URL is affected",
        r"FAILED ClientError: An error occurred \(SignatureDoesNotMatch\) when calling the GetObject operation .*",
    ),
}

USER, PASSWORD = "anna", "wonderland"
TEXT = b"a line of notes\n" * 500


def start(work, port):
    env = ["env", f"HOME={work}", f"MINIO_ROOT_USER={USER}", f"MINIO_ROOT_PASSWORD={PASSWORD}"]
    yield [*env, "MINIO_BROWSER=off", "MINIO_UPDATE=off", "minio", "server", f"--address=127.0.0.1:{port}", "data"]
    health = f"http://127.0.0.1:{port}/minio/health/cluster"
    until("MinIO is ready", lambda: requests.get(health, timeout=5).ok)


def client(way):
    config = botocore.config.Config(
        region_name="us-east-1", signature_version="s3v4", s3={"addressing_style": "path"}, retries={"max_attempts": 0}
    )
    credentials = {"aws_access_key_id": USER, "aws_secret_access_key": PASSWORD}
    return boto3.client("s3", endpoint_url=way.url(""), config=config, **credentials)


def put_text(s3, way, key, **options):
    target = {"Bucket": way.slug, "Key": key}
    s3.put_object(**target, Body=TEXT, ContentType="text/plain", **options)
    return target


def presigned(s3, method, target, **options):
    url = s3.generate_presigned_url(f"{method.lower()}_object", Params=target)
    return requests.request(method, url, timeout=STEP_SECONDS, **options)


def read_etag(s3, way, target):
    """Read through `compress`. boto3 accepts no compression, and MinIO would apply gzip itself."""
    response = presigned(s3, "GET", target, headers={"Accept-Encoding": "br"})
    assert ("Content-Encoding" in response.headers) == (way.name == INIT_WITH_POLICIES), response.headers
    return response.headers["ETag"]


@step
def put_and_get(way):
    s3 = client(way)
    s3.create_bucket(Bucket=way.slug)
    response = s3.get_object(**put_text(s3, way, "notes"))
    return digest(response["Body"].read()), response["ETag"]


@step
def empty_object(way):
    return client(way).put_object(Bucket=way.slug, Key="empty", Body=b"")["ETag"]


@step
def metadata_with_an_underscore(way):
    s3 = client(way)
    metadata = s3.head_object(**put_text(s3, way, "tagged", Metadata={"user_id": "7"}))["Metadata"]
    assert {name.lower(): value for name, value in metadata.items()} == {"user_id": "7"}, metadata


@step
def unusual_keys(way):
    s3 = client(way)
    for key in ("a b/ü+c", "100%", "a;b=c?d", "url=a%2Fb", "a\\b"):
        put_text(s3, way, f"keys/{key}")
    return [item["Key"] for item in s3.list_objects_v2(Bucket=way.slug, Prefix="keys/")["Contents"]]


@step
def multipart_and_ranges(way):
    s3 = client(way)
    (way.work / "large").write_bytes(pattern(9_000_000))
    s3.upload_file(way.work / "large", way.slug, "large")
    s3.download_file(way.slug, "large", way.work / "back")
    return digest(way.work / "back")


@step
def save_with_if_match(way):
    s3 = client(way)
    target = put_text(s3, way, "shared")
    condition = {"If-Match": read_etag(s3, way, target)}
    statuses = [presigned(s3, "PUT", target, headers=condition, data=body).status_code for body in ("new", "stale")]
    assert statuses == [200, 412], statuses


@step
def signed_if_match(way):
    s3 = client(way)
    target = put_text(s3, way, "signed")
    return s3.get_object(**target, IfMatch=read_etag(s3, way, target))["ETag"]
