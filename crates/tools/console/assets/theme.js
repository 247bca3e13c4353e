// Applies the chosen theme. This is not a module, because it must run before the first paint.
document.documentElement.dataset.theme = localStorage.getItem("etcd-console-theme") ?? "system";
