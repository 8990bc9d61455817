//! Whether the operator endpoint serves the console.

use super::*;

#[tokio::test]
async fn a_loopback_listener_serves_the_console_unless_it_is_disabled() {
    let directory = TempDir::new().unwrap();
    let mut server = Server::start(directory.path(), 1, &[]).await;
    assert_eq!(server.call(None, "GET /console/", "").await.0, 200);
    server.bootstrap(None).await;
    let logged = server.logged("started the console").await.to_string();
    assert!(logged.contains(&format!("{}/console/", server.url)), "{logged}");

    let directory = TempDir::new().unwrap();
    let mut server =
        Server::start(directory.path(), 1, &[("ottla.console.enabled", "false")]).await;
    server.bootstrap(None).await;
    for route in ["GET /console/", "GET /api/v1/topics"] {
        assert_error(server.call(None, route, "").await, 404, "ottla.console.enabled=true");
    }
    assert_eq!(server.call(None, "GET /metrics", "").await.0, 200);
    assert!(!server.log().contains("started the console"), "{}", server.log());
}

#[tokio::test]
async fn an_idle_session_does_not_return_with_its_user() {
    let directory = TempDir::new().unwrap();
    let mut server = Server::start(directory.path(), 1, &[WITH_SASL, (JAAS, PLAIN_USERS)]).await;
    server.bootstrap(Some("admin")).await;
    server.logged("started the console").await;
    fs::write(directory.path().join("password"), "carol-secret\n").unwrap();
    let create = "user create carol --password-file password";
    server.admin(create, &[]).await;
    assert_eq!(server.call(Some("carol"), "GET /api/v1/topics", "").await.0, 200);

    let login = r#"{"username":"carol","password":"carol-secret"}"#;
    let response = server.request("POST /api/v1/session", login).send().await.unwrap();
    assert_eq!(response.status(), 200);
    let cookie = response.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap();
    let status = async || {
        let request = server.request("GET /api/v1/topics", "").header("cookie", cookie);
        request.send().await.unwrap().status().as_u16()
    };
    assert_eq!(status().await, 200);

    server.admin("user delete carol", &[]).await;
    server.admin(create, &[]).await;
    // A verification holds for a moment.
    timeout(LONG, async { while status().await != 401 {} }).await.unwrap();
}
