//! The path and the query of a request, read as by Go's HTTP server.

use http::{HeaderValue, Response, StatusCode, Uri, header};

use grpc::page::unescape;
use grpc::response_body::Body;

/// Returns the decoded path. `/v3beta/` is another name for `/v3/`.
pub fn path(uri: &Uri) -> String {
    let path = unescape(uri.path()).unwrap_or_else(|| uri.path().to_owned());
    path.strip_prefix("/v3beta/").map(|rest| format!("/v3/{rest}")).unwrap_or(path)
}

/// Returns a redirect if the path has empty segments, `.` or `..`, or if it `lacks_slash` at its end.
pub fn redirect(uri: &Uri, lacks_slash: bool) -> Option<Response<Body>> {
    let path = uri.path();
    if !lacks_slash && !path.contains("//") && !path.contains("/.") {
        return None;
    }

    let mut location = clean(path) + if lacks_slash { "/" } else { "" };
    if location == path {
        return None;
    }
    location.extend(uri.query().map(|query| format!("?{query}")));

    // Browsers take `/\host` for another host.
    let location = HeaderValue::try_from(location.replace('\\', "%5C").into_bytes()).ok()?;
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().insert(header::LOCATION, location);
    Some(response)
}

fn clean(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            segment => segments.push(segment),
        }
    }
    let keeps_slash = path.ends_with('/') && !segments.is_empty();
    format!("/{}{}", segments.join("/"), if keeps_slash { "/" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_cleans_the_path_and_stays_on_this_host() {
        let location = |uri: &'static str| {
            redirect(&uri.parse().unwrap(), false)
                .map(|response| response.headers()[header::LOCATION].clone())
        };
        assert_eq!(location("/v3//kv/x/../range?a=b").unwrap(), "/v3/kv/range?a=b");
        assert_eq!(location("/a/./b//").unwrap(), "/a/b/");
        assert_eq!(location("//other.example/..//x").unwrap(), "/x");
        assert_eq!(location("//\\other.example").unwrap(), "/%5Cother.example");
        assert_eq!(location("//a?name=ä").unwrap().as_bytes(), "/a?name=ä".as_bytes());
        assert_eq!((location("/v3/kv/range/"), location("/.well-known")), (None, None));
    }
}
