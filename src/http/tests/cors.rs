//! Tests of the web pages of other origins.

use super::*;

const PAGE: &str = "https://app.example";
const KEY: &str = "/v1/ns/default/keys/k";

fn api(origins: &[&str]) -> TestApi {
    let cors_origins = origins.iter().map(|origin| (*origin).to_owned()).collect();
    let world = World::new();
    let options = HttpOptions { cors_origins, ..HttpOptions::default() };
    TestApi::of(world.service(1, true), world, options)
}

async fn preflight(api: &TestApi, origin: &str) -> Answer {
    let request = Request::builder()
        .method("OPTIONS")
        .uri(KEY)
        .header("origin", origin)
        .header("access-control-request-method", "PUT")
        .header("access-control-request-headers", "authorization,if-match");
    let response = api.answer(request.body(Body::empty()).unwrap()).await;
    let (parts, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    Answer { status: parts.status.as_u16(), headers: parts.headers, body }
}

#[tokio::test(start_paused = true)]
async fn a_page_of_a_chosen_origin_can_read_and_write() {
    let api = api(&[PAGE]);
    access::secure(&api.world);
    let asked = preflight(&api, PAGE).await;
    assert_eq!((asked.status, asked.header("access-control-allow-origin")), (204, PAGE));
    assert!(asked.header("access-control-allow-methods").contains("PUT"));
    assert_eq!(asked.header("access-control-allow-headers"), "authorization,if-match");
    let browser = [
        ("origin", PAGE),
        ("sec-fetch-site", "cross-site"),
        ("host", "kv.example"),
        ("authorization", "Bearer admin"),
    ];
    let put = api.with("PUT", KEY, &browser, "v").await;
    assert_eq!((put.status, put.header("access-control-allow-origin")), (201, PAGE));
    assert_eq!(put.header("access-control-expose-headers"), "*");
    assert!(put.headers.get_all("vary").iter().any(|name| name == "origin"));
    // A certificate that the browser presents is not the page's.
    let request = Request::builder().method("POST").uri("/v1/auth/tokens").header("origin", PAGE);
    let certificate = ClientCertificate("admin".into());
    let forged = request.extension(certificate).body(Body::from("{\"user\":\"admin\"}")).unwrap();
    assert_eq!(api.answer(forged).await.status(), 401);
    // The page can read why it is refused.
    let refused = api.with("PUT", KEY, &browser[..3], "v").await;
    assert_eq!((refused.status, refused.header("access-control-allow-origin")), (401, PAGE));
}

#[tokio::test(start_paused = true)]
async fn other_origin_can_neither_read_nor_write() {
    for origins in [&[PAGE][..], &[]] {
        let api = api(origins);
        for origin in ["https://app.example.evil.example", "http://app.example", "null"] {
            let asked = preflight(&api, origin).await;
            assert_ne!(asked.status, 204);
            assert_eq!(asked.header("access-control-allow-origin"), "", "{origin}");
            let headers = [("origin", origin), ("host", "kv.example")];
            let put = api.with("PUT", KEY, &headers, "v").await;
            assert_eq!((put.status, put.header("access-control-allow-origin")), (403, ""));
        }
    }
}
